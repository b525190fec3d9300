extension InflatePoint {
    /// Bytes of a stream from `firstByte` on with which `thinned` surely finds all references.
    package static let following = 40 << 10
    /// Bytes that are inflated at once. More output than needed comes of the last.
    private static let step = 1 << 10
    /// The most output of one code.
    private static let maxCode: UInt64 = 258
    /// Two windows that say where each of their bytes is. The blocks behind a point copy these bytes like any others.
    private static let lowPlaces: [UInt8] = (0..<maxWindow).map { UInt8(truncatingIfNeeded: $0) }
    private static let highPlaces: [UInt8] = (0..<maxWindow).map { UInt8(truncatingIfNeeded: $0 >> 8) }

    /// The point with zeros in place of those bytes of its window that no block refers to, so that it compresses well.
    /// `input` are the stream's bytes from `firstByte` on: `following` of them, or all that there are.
    package func thinned(_ input: [UInt8]) -> InflatePoint {
        guard !window.isEmpty else { return self }
        guard let low = output(of: input, window: Array(Self.lowPlaces.prefix(window.count))),
            let high = output(of: input, window: Array(Self.highPlaces.prefix(window.count)))
        else { return self }
        // A byte that is no copy seems to name a place too, which only keeps a byte more. The mask has room for any,
        // since a branch here could not be predicted.
        var mask = [UInt8](repeating: 0, count: 1 << 16)
        mask.withUnsafeMutableBufferPointer { mask in
            for at in 0..<min(low.count, high.count) { mask[Int(high[at]) << 8 | Int(low[at])] = 0xFF }
        }
        var thin: InflatePoint = self
        thin.window.withUnsafeMutableBufferPointer { window in
            for at in 0..<min(window.count, mask.count) { window[at] &= mask[at] }
        }
        return thin
    }

    /// The last point before an offset of the output, but for the longest code. `input` are the stream's bytes from
    /// `firstByte` on, as far as the offset or further.
    package func advanced(to offset: UInt64, _ input: some RandomAccessCollection<UInt8>) -> InflatePoint {
        guard offset > output + Self.maxCode else { return self }
        do {
            var reader = try GzipReader(from: self, limit: .max)
            reader.notePoints(every: offset - output - Self.maxCode)
            var rest = input[...]
            while !rest.isEmpty {
                try Array(rest.prefix(Self.step)).withUnsafeBytes { try reader.feed($0) { _ in } }
                rest = rest.dropFirst(Self.step)
                // A reader from the beginning of the stream notes that too.
                if let point = reader.takePoints().first(where: { $0.output > output }) { return point }
            }
        } catch {}
        return self
    }

    /// The first output behind the point, as much as may refer to its window. Nil when the stream is damaged.
    private func output(of input: [UInt8], window: [UInt8]) -> [UInt8]? {
        var point = self
        point.window = window
        var output: [UInt8] = []
        output.reserveCapacity(2 * Self.maxWindow)
        do {
            var reader = try GzipReader(from: point, limit: .max)
            var done = 0
            while done < input.count, output.count < Self.maxWindow {
                let end = min(input.count, done + Self.step)
                try input[done..<end].withUnsafeBytes { try reader.feed($0) { output.append(contentsOf: $0) } }
                done = end
            }
        } catch { return nil }
        return output
    }
}

import Deflate

let deflateFuzzTargets: [FuzzTarget] = [FuzzTarget(name: "gzip-stream", run: fuzzGzipStream)]

/// Reads a stream whole and in small pieces, and from its points: all must agree.
@Sendable private func fuzzGzipStream(_ bytes: [UInt8]) {
    guard let first = bytes.first else { return }
    let stream = Array(bytes.dropFirst())
    // Checksums would keep the fuzzer out. There are none for a reader that begins inside a member.
    let inside = InflatePoint(output: 300, input: 1, bits: first % 8, window: [UInt8](repeating: first, count: 300))
    for start in [nil, inside] {
        let whole = GzipReading(stream, from: start, piece: stream.count)
        let cut = GzipReading(stream, from: start, piece: 1 + Int(first / 8))
        require(whole.points == cut.points, "the points depend on the pieces")
        require(whole.isIntact == cut.isIntact, "the end depends on the pieces")
        require(whole.output.count <= GzipReading.limit, "\(whole.output.count) bytes of output")
        let span = spanReading(stream, from: start ?? .start, piece: 1 + Int(first / 8))
        require((span?.output.count ?? 0) <= GzipReading.limit, "too much output of a span")
        guard whole.isIntact else { continue }
        require(span?.output == whole.output, "a span has other bytes")
        require(whole.output == cut.output, "the output depends on the pieces")
        for point in [whole.points.first, whole.points.last, span?.points.last].compactMap(\.self) {
            let rest = GzipReading(stream, from: point, piece: 1 + Int(first / 8))
            require(rest.isIntact, "no end from the point at \(point.output)")
            let skipped = Int(point.output - (start?.output ?? 0))
            require(rest.output[...] == whole.output[skipped...], "other bytes from the point at \(point.output)")
            require(
                spanReading(stream, from: point, piece: 1 + Int(first / 8))?.output == rest.output,
                "the span from the point at \(point.output) has other bytes")
        }
    }
}

/// All that a `SpanReader` gives; nil after an error.
private func spanReading(_ stream: [UInt8], from point: InflatePoint, piece: Int) -> (
    output: [UInt8], points: [InflatePoint]
)? {
    var output: [UInt8] = []
    do {
        var reader = try SpanReader(from: point, limit: UInt64(GzipReading.limit))
        reader.notePoints(every: 1000)
        for start in Swift.stride(from: Int(point.firstByte), to: stream.count, by: piece) {
            try stream[start...].prefix(piece).withUnsafeBytes { try reader.feed($0) { output += $0 } }
        }
        return (output, reader.takePoints())
    } catch { return nil }
}

/// The result of reading a stream to its end or to an error.
private struct GzipReading {
    static let limit = 1 << 20

    var output: [UInt8] = []
    var points: [InflatePoint] = []
    /// Whether the stream ended with a complete member and without an error.
    var isIntact = false

    init(_ stream: [UInt8], from point: InflatePoint?, piece: Int) {
        guard var reader = try? GzipReader(from: point, limit: UInt64(Self.limit)) else { return }
        reader.notePoints(every: 1000)
        let firstByte = Int(point?.firstByte ?? 0)
        do {
            for start in Swift.stride(from: firstByte, to: stream.count, by: max(1, piece)) {
                let part = stream[start..<min(stream.count, start + piece)]
                try part.withUnsafeBytes { try reader.feed($0) { output += $0 } }
            }
            isIntact = reader.isAtEnd
        } catch { isIntact = false }
        points = reader.takePoints()
    }
}

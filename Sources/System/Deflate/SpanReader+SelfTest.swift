import CIsal

extension SpanReader {
    /// Whether the ISA-L that is loaded behaves as the shim assumes, which uses fields of its state.
    package static let isISALUsable: Bool = cisal_has_known_layout() && [5, sample.count].allSatisfy(readsSample)

    /// A member with a dynamic block that overflows ISA-L's buffer, and a fixed block that refers back to it.
    private static let sample: [UInt8] = [
        31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 236, 197, 161, 13, 0, 48, 8, 0, 48, 191, 55, 153, 32, 33, 193, 241, 63, 79, 32,
        91, 211, 200, 233, 250, 47, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36,
        73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146,
        36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73,
        146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36, 73, 146, 36,
        73, 146, 36, 73, 210, 93, 59, 172, 20, 0, 114, 213, 50, 30, 133, 17, 1, 0,
    ]
    private static let sampleOutput: Int = 70_021

    /// The reader checks the CRC-32, and reaches the second member only if it finds the exact end of every block.
    private static func readsSample(inPiecesOf size: Int) -> Bool {
        let stream: [UInt8] = sample + sample
        var count: Int = 0
        do {
            var reader = try SpanReader(from: .start, limit: UInt64(2 * sampleOutput), usesISAL: true)
            for start in stride(from: 0, to: stream.count, by: size) {
                try stream[start...].prefix(size).withUnsafeBytes { try reader.feed($0) { count += $0.count } }
            }
        } catch { return false }
        return count == 2 * sampleOutput
    }
}

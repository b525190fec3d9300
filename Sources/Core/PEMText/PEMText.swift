/// A PEM file (RFC 7468) in the form that OpenSSL reads, however it was saved, pasted or concatenated. Callers limit the
/// size.
package struct PEMText: Sendable {
    /// Lines that end with LF. Those of a block have no white space around them, and none is empty. Other lines stay.
    package let bytes: [UInt8]
    /// The complete certificates, each as a part of `bytes`.
    package let certificates: [ArraySlice<UInt8>]
    /// Whether a block was saved in a form that OpenSSL cannot be relied on to read. It reads LF and CRLF.
    package let isConverted: Bool

    private static let lineFeed = UInt8(ascii: "\n")
    private static let carriageReturn = UInt8(ascii: "\r")
    private static let dashes = Array("-----".utf8)
    private static let begin = Array("-----BEGIN ".utf8)
    private static let end = Array("-----END ".utf8)
    private static let beginCertificate = Array("-----BEGIN CERTIFICATE-----".utf8)

    package init(_ raw: [UInt8]) {
        // PEM is ASCII, so this is all that UTF-16 adds. Decoding it would garble a line that was appended as UTF-8.
        let narrow = raw.filter { $0 != 0 && $0 < 0xFE }
        var bytes: [UInt8] = []
        var ranges: [Range<Int>] = []
        var blockStart: Int?
        var hasBlock = false
        for line in Self.lines(of: narrow) {
            let content = Self.trimmed(line)
            if content.starts(with: Self.begin) {
                blockStart = bytes.count
                hasBlock = true
            }
            if blockStart != nil, content.isEmpty { continue }
            bytes += blockStart == nil ? line : content
            bytes.append(Self.lineFeed)
            guard content.starts(with: Self.end), let start = blockStart.take() else { continue }
            if bytes[start...].starts(with: Self.beginCertificate) { ranges.append(start..<bytes.count) }
        }
        self.bytes = bytes
        certificates = ranges.map { [bytes] in bytes[$0] }
        let plain = Self.withoutCRLF(raw)
        isConverted = hasBlock && plain != bytes && plain + [Self.lineFeed] != bytes
    }

    private static func withoutCRLF(_ text: [UInt8]) -> [UInt8] {
        guard text.contains(carriageReturn) else { return text }
        return text.indices.filter { !text[$0...].starts(with: [carriageReturn, lineFeed]) }.map { text[$0] }
    }

    private static func lines(of text: [UInt8]) -> [ArraySlice<UInt8>] {
        var lines = withoutCRLF(text).split(omittingEmptySubsequences: false) { $0 == lineFeed || $0 == carriageReturn }
        if lines.last?.isEmpty == true { lines.removeLast() }
        return lines.flatMap { line -> [ArraySlice<UInt8>] in
            // What was appended to a file without a final newline follows the last block's end on the same line.
            let content = trimmed(line)
            guard content.starts(with: end),
                let split = content.indices.dropFirst(end.count).first(where: { content[$0...].starts(with: dashes) }),
                split + dashes.count < content.endIndex
            else { return [line] }
            return [content[..<(split + dashes.count)], content[(split + dashes.count)...]]
        }
    }

    /// Bytes outside ASCII count as white space: byte order marks, and the spaces of web pages.
    private static func trimmed(_ line: ArraySlice<UInt8>) -> ArraySlice<UInt8> {
        func isContent(_ byte: UInt8) -> Bool { byte > 32 && byte < 127 }
        guard let first = line.firstIndex(where: isContent), let last = line.lastIndex(where: isContent) else {
            return []
        }
        return line[first...last]
    }
}

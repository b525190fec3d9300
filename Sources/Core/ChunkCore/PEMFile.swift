/// The layout of a PEM file (RFC 7468). OpenSSL decodes the file, but it skips a block whose first line it does not
/// recognize, and gives no line number for one that it cannot read. `problem` names both. Callers limit the size.
package struct PEMFile: Sendable {
    /// The file, ready to be joined with others: without byte order marks, and with a final line end.
    package private(set) var bytes: [UInt8] = []
    /// The complete certificate blocks, with LF and without empty lines.
    package private(set) var certificates: [[UInt8]] = []
    /// The first reason why OpenSSL would not read every block. Callers add the name of the file.
    package private(set) var problem: String?

    private static let lineFeed = UInt8(ascii: "\n")
    private static let dashes = Array("-----".utf8)
    private static let begin = Array("-----BEGIN ".utf8)
    private static let end = Array("-----END ".utf8)
    private static let beginCertificate = Array("-----BEGIN CERTIFICATE-----".utf8)

    package init(_ file: [UInt8]) {
        if file.contains(0) { problem = TextFile.EncodingError.nul.description }
        var lines = file.split(separator: Self.lineFeed, omittingEmptySubsequences: false)
        if lines.last?.isEmpty == true { lines.removeLast() }
        var block: (line: Int, text: [UInt8])?
        var lastEnd = 0
        for (number, line) in zip(1..., lines) {
            var content = line.droppingByteOrderMark
            let hasMark = content.count < line.count
            // OpenSSL skips a mark only where it starts to read.
            if hasMark, block != nil { note("starts with a byte order mark", inLine: number) }
            bytes += content + [Self.lineFeed]
            while let last = content.last, last <= 32 { content.removeLast() }
            if let fault = Self.boundaryFault(content) {
                note(fault, inLine: number)
                block = nil
            } else if content.starts(with: Self.begin) {
                if hasMark, number != lastEnd + 1 { note("starts with a byte order mark", inLine: number) }
                if let block { note("begins a block that has no END line", inLine: block.line) }
                block = (number, content + [Self.lineFeed])
            } else if content.starts(with: Self.end) {
                lastEnd = number
                if block == nil { note("ends a block that has no BEGIN line", inLine: number) }
                guard let text = block.take()?.text, text.starts(with: Self.beginCertificate) else { continue }
                certificates.append(text + Array(content) + [Self.lineFeed])
            } else if !content.isEmpty {
                // On some architectures, OpenSSL takes such bytes at the end of a line for white space.
                if block != nil, content.drop(while: { $0 < 128 }).contains(where: { (33..<128).contains($0) }) {
                    note("has a no-break space or another character that is not ASCII", inLine: number)
                }
                block?.text += content + [Self.lineFeed]
            } else if block?.text.starts(with: Self.beginCertificate) == true {
                note("is an empty line inside a certificate", inLine: number)
            }
        }
        if let block { note("begins a block that has no END line", inLine: block.line) }
    }

    private mutating func note(_ fault: String, inLine number: Int) { problem = problem ?? "line \(number) \(fault)" }

    /// What is wrong with a line that has a BEGIN or END boundary. Nil for other lines, and for comments.
    private static func boundaryFault(_ line: ArraySlice<UInt8>) -> String? {
        func index(of part: [UInt8], in text: ArraySlice<UInt8>) -> Int? {
            text.indices.first { text[$0] == part[0] && text[$0...].starts(with: part) }
        }
        // An editor may have replaced the space after the word.
        func boundary(_ word: ArraySlice<UInt8>) -> Int? {
            index(of: Array(word), in: line).flatMap { start in
                line[(start + word.count)...].first.flatMap { $0 == 32 || $0 == 9 || $0 >= 128 ? start : nil }
            }
        }
        guard let start = boundary(begin.dropLast()) ?? boundary(end.dropLast()) else { return nil }
        if line.contains(UInt8(ascii: "\r")) { return "ends with CR alone; save the file with LF or CRLF" }
        if line.first(where: { $0 > 32 }) == UInt8(ascii: "#") { return nil }
        if start > line.startIndex, line[..<start].allSatisfy({ $0 <= 32 }) {
            return "is indented; remove the indentation"
        }
        let closing = index(of: dashes, in: line[(start + dashes.count)...])
        if let closing, line[start..<closing].contains(where: { $0 == 9 || $0 >= 128 }) {
            return "has a no-break space, a tab or another special character in its boundary; type the line again"
        }
        let isAlone = start == line.startIndex && closing == line.endIndex - dashes.count
        return isAlone ? nil : "has more or less than a BEGIN or END boundary; put each on a line of its own"
    }
}

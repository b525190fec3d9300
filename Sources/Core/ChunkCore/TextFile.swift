/// A small text file as an editor on any system saves it: with or without a byte order mark, in UTF-8 or marked UTF-16,
/// with LF, CRLF or CR. Every line-based file that people write is read through this type. Callers limit the size.
package struct TextFile: Equatable, Sendable {
    /// A line that has content.
    package struct Line: Equatable, Sendable {
        /// Counted from 1, as an editor shows it.
        package let number: Int
        /// Never empty.
        package let words: [String]
    }

    /// The content without a byte order mark. UTF-16 has been converted to UTF-8; other bytes are unchanged.
    package let bytes: [UInt8]

    private static let lineFeed: UInt8 = 10
    private static let carriageReturn: UInt8 = 13

    package init(_ raw: [UInt8]) {
        let isLittleEndian: Bool = raw.starts(with: [0xFF, 0xFE])
        // Windows PowerShell's `>` writes UTF-16.
        guard isLittleEndian || raw.starts(with: [0xFE, 0xFF]), raw.count % 2 == 0 else {
            bytes = raw.starts(with: [0xEF, 0xBB, 0xBF]) ? Array(raw.dropFirst(3)) : raw
            return
        }
        let units: [UInt16] = stride(from: 2, to: raw.count, by: 2).map { (at: Int) -> UInt16 in
            let unit: UInt16 = UInt16(raw[at]) << 8 | UInt16(raw[at + 1])
            return isLittleEndian ? unit.byteSwapped : unit
        }
        bytes = Array(String(decoding: units, as: UTF16.self).utf8)
    }

    /// The lines, split at white space. `#` starts a comment, and lines without words are left out.
    package var lines: [Line] {
        var lines: [Line] = []
        // CRLF is one Character.
        let all: [Substring] = String(decoding: bytes, as: UTF8.self)
            .split(omittingEmptySubsequences: false) { $0 == "\n" || $0 == "\r\n" || $0 == "\r" }
        for (index, line) in all.enumerated() {
            let words: [String] = line.unicodeScalars.prefix { $0 != "#" }.split(whereSeparator: Self.isSpace)
                .map { String(Substring($0)) }
            if !words.isEmpty { lines.append(Line(number: index + 1, words: words)) }
        }
        return lines
    }

    /// The file as one value, such as a password, without the blank lines around it and its final line end. Spaces, `#`
    /// and inner line ends may be part of a secret, so they stay.
    package var value: String {
        func isEnd(_ byte: UInt8) -> Bool { byte == Self.lineFeed || byte == Self.carriageReturn }
        func isContent(_ byte: UInt8) -> Bool { !isEnd(byte) && byte != 32 && byte != 9 }
        guard let first = bytes.firstIndex(where: isContent), let last = bytes.lastIndex(where: isContent) else {
            return ""
        }
        let start: Int = bytes[..<first].lastIndex(where: isEnd).map { $0 + 1 } ?? 0
        let end: Int = bytes[last...].firstIndex(where: isEnd) ?? bytes.count
        return String(decoding: bytes[start..<end], as: UTF8.self)
    }

    /// `value` without the spaces around it, for names and tokens.
    package var trimmedValue: String {
        var scalars: Substring.UnicodeScalarView = value[...].unicodeScalars.drop(while: Self.isSpace)
        while let last = scalars.last, Self.isSpace(last) { scalars.removeLast() }
        return String(Substring(scalars))
    }

    /// Includes what pasting from a web page leaves, and the mark of a file that was appended to another.
    private static func isSpace(_ scalar: Unicode.Scalar) -> Bool {
        scalar.properties.isWhitespace || scalar == "\u{FEFF}" || scalar == "\u{200B}"
    }
}

/// A small text file that a user has written: UTF-8, with or without a byte order mark. Callers limit the size.
package struct TextFile: Equatable, Sendable {
    /// A line that has content.
    package struct Line: Equatable, Sendable {
        /// Counted from 1, as an editor shows it.
        package let number: Int
        /// Never empty.
        package let words: [String]
    }

    /// Why bytes are not text. It never quotes them. Callers add the name of the file.
    package struct EncodingError: Error, Equatable, CustomStringConvertible {
        package let description: String

        static let invalid = EncodingError(description: "it is not valid UTF-8; save it as UTF-8")
        static let nul = EncodingError(description: "it has NUL bytes, as UTF-16 does; save it as UTF-8")
    }

    /// The content without a byte order mark.
    package let text: String

    /// ASCII in UTF-16 is valid UTF-8, so a NUL is refused too. A line that was appended as UTF-16 would be misread.
    package init(_ bytes: [UInt8]) throws(EncodingError) {
        guard !bytes.contains(0) else { throw .nul }
        guard let text = String(validating: bytes.droppingByteOrderMark, as: UTF8.self) else { throw .invalid }
        self.text = text
    }

    /// Content that has been decoded already, such as a variable that was filled from a file.
    package init(text: some StringProtocol) {
        self.text = String(decoding: text.utf8.droppingByteOrderMark, as: UTF8.self)
    }

    /// The lines, split at white space. `#` starts a comment, and lines without words are left out.
    package var lines: [Line] {
        var lines: [Line] = []
        for (index, line) in text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline).enumerated() {
            let words: [String] = line.unicodeScalars.prefix { $0 != "#" }.split(whereSeparator: Self.isSpace)
                .map { String(Substring($0)) }
            if !words.isEmpty { lines.append(Line(number: index + 1, words: words)) }
        }
        return lines
    }

    /// The file as one value, such as a password, without the blank lines around it and its final line end. Spaces, `#`
    /// and inner line ends may be part of a secret, so they stay.
    package var value: String {
        func isEnd(_ byte: UInt8) -> Bool { byte == UInt8(ascii: "\n") || byte == UInt8(ascii: "\r") }
        func isContent(_ byte: UInt8) -> Bool { !isEnd(byte) && byte != 32 && byte != 9 }
        let bytes = Array(text.utf8)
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

extension Collection<UInt8> {
    /// The bytes without UTF-8's byte order mark at their start.
    package var droppingByteOrderMark: SubSequence { dropFirst(starts(with: [0xEF, 0xBB, 0xBF]) ? 3 : 0) }
}

/// A path as one word that survives `$(…)` in a shell and `$OPTIONS` in a systemd unit, whose quoting rules differ.
///
/// A path with a character that either of them interprets is written as a file URL: `file:///data%20disk`. Options
/// take absolute paths only, so no path is mistaken for a URL.
package enum PathArgument {
    private static let scheme: String = "file://"
    private static let special: [UInt8] = Array(##"\"'`$*?[#;"##.utf8)

    private static func isSpecial(_ byte: UInt8) -> Bool { byte <= 0x20 || byte == 0x7F || special.contains(byte) }

    /// The word for an argument. Anything but an absolute path that needs encoding is returned unchanged.
    package static func word(for argument: String) -> String {
        guard argument.utf8.first == UInt8(ascii: "/"), argument.utf8.contains(where: isSpecial) else {
            return argument
        }
        let encoded: [UInt8] = argument.utf8.flatMap { (byte: UInt8) -> [UInt8] in
            guard isSpecial(byte) || byte == UInt8(ascii: "%") || byte >= 0x80 else { return [byte] }
            return Array(((byte < 16 ? "%0" : "%") + String(byte, radix: 16, uppercase: true)).utf8)
        }
        return scheme + String(decoding: encoded, as: UTF8.self)
    }

    /// The path of a word. Anything but a well-formed file URL is returned unchanged.
    package static func path(of word: String) -> String {
        guard word.utf8.starts(with: (scheme + "/").utf8) else { return word }
        var rest: ArraySlice<UInt8> = Array(word.utf8).dropFirst(scheme.utf8.count)
        var bytes: [UInt8] = []
        while let byte = rest.popFirst() {
            guard byte == UInt8(ascii: "%") else {
                bytes.append(byte)
                continue
            }
            let digits: [Int] = rest.prefix(2).compactMap { Character(Unicode.Scalar($0)).hexDigitValue }
            guard digits.count == 2, digits != [0, 0] else { return word }
            bytes.append(UInt8(digits[0] << 4 | digits[1]))
            rest = rest.dropFirst(2)
        }
        return String(validating: bytes, as: UTF8.self) ?? word
    }
}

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
        return scheme + PercentEncoding.encode(argument) { !isSpecial($0) && $0 != UInt8(ascii: "%") && $0 < 0x80 }
    }

    /// The path of a word. Anything but a well-formed file URL is returned unchanged.
    package static func path(of word: String) -> String {
        guard word.utf8.starts(with: (scheme + "/").utf8),
            let path = PercentEncoding.decode(Array(word.utf8).dropFirst(scheme.utf8.count)), !path.utf8.contains(0)
        else { return word }
        return path
    }
}

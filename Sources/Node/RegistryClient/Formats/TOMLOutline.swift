/// A TOML document without its comments, and its table headers in file order. TOMLKit sorts keys, but the order of
/// containerd's hosts matters. This pass also rejects input that toml++ asserts on or recurses deeply into.
struct TOMLOutline {
    /// Limit of nested arrays and inline tables.
    static let maxDepth: Int = 8
    /// Limit of dots outside strings in one line, and so of the parts of a key.
    static let maxDots: Int = 16

    private(set) var text: String = ""
    /// Each is a complete TOML document, such as `[host."https://a.example".header]`.
    private(set) var headers: [String] = []
    /// The closing brackets that are still expected, the innermost last.
    private var closers: [Unicode.Scalar] = []

    init(_ bytes: [UInt8]) throws(RegistryError) {
        let byteOrderMark: [UInt8] = [0xEF, 0xBB, 0xBF]
        let body: ArraySlice<UInt8> = bytes.dropFirst(bytes.starts(with: byteOrderMark) ? byteOrderMark.count : 0)
        for (index, raw) in body.split(separator: 10, omittingEmptySubsequences: false).enumerated() {
            let isTopLevel: Bool = closers.isEmpty
            guard let code = code(of: raw.last == 13 ? raw.dropLast() : raw),
                let line = String(validating: code, as: UTF8.self)
            else { throw Self.unsupported(line: index + 1) }
            if isTopLevel, code.first == UInt8(ascii: "[") {
                guard Self.startsWithKey(code.drop { "[ \t".utf8.contains($0) }), !line.hasPrefix("[[") else {
                    throw Self.unsupported(line: index + 1)
                }
                headers.append(line)
            }
            text += line + "\n"
        }
    }

    /// A line without indentation and comment. Nil if it exceeds a limit, has a control character, has non-ASCII text
    /// outside a string, has a date or a number other than an unsigned integer, or ends inside a string.
    private mutating func code(of line: ArraySlice<UInt8>) -> ArraySlice<UInt8>? {
        let line: ArraySlice<UInt8> = line.drop { $0 == 32 || $0 == 9 }
        let isHeader: Bool = closers.isEmpty && line.first == UInt8(ascii: "[")
        var quote: UInt8?
        var isEscaped: Bool = false
        var dots: Int = 0
        for (index, unit) in zip(line.indices, line) {
            guard unit >= 32 || unit == 9 else { return nil }
            if let open = quote {
                if !isEscaped, unit == open { quote = nil }
                isEscaped = !isEscaped && open == UInt8(ascii: "\"") && unit == UInt8(ascii: "\\")
                continue
            }
            switch Unicode.Scalar(unit) {
            case "#": return line[..<index]
            case "\"", "'":
                // Multi-line strings are not supported.
                if line[index...].starts(with: [unit, unit, unit]) { return nil }
                quote = unit
            case "[": closers.append("]")
            case "{": closers.append("}")
            case "]", "}": if closers.popLast() != Unicode.Scalar(unit) { return nil }
            case ".": dots += 1
            case "0"..."9", "+", "-":
                let continuesKey: Bool = index > line.startIndex && Self.isBareKey(line[index - 1])
                guard isHeader || continuesKey || Self.startsWithInteger(line[index...]) else { return nil }
            default: if unit > 126 { return nil }
            }
            guard closers.count <= Self.maxDepth, dots <= Self.maxDots else { return nil }
        }
        return quote == nil ? line : nil
    }

    private static func isBareKey(_ unit: UInt8) -> Bool {
        (48...57).contains(unit) || (65...90).contains(unit) || (97...122).contains(unit) || "_-".utf8.contains(unit)
    }

    private static func startsWithKey(_ text: ArraySlice<UInt8>) -> Bool {
        text.first.map { isBareKey($0) || "\"'".utf8.contains($0) } ?? false
    }

    private static func startsWithInteger(_ text: ArraySlice<UInt8>) -> Bool {
        text.prefix { !" \t,]}#".utf8.contains($0) }.allSatisfy { (48...57).contains($0) }
    }

    private static func unsupported(line: Int) -> RegistryError {
        RegistryError(.configuration, "line \(line): malformed or unsupported TOML")
    }
}

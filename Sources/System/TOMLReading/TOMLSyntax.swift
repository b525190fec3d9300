/// Finds malformed input on which toml++ would abort the process instead of returning an error.
struct TOMLSyntax {
    private var rest: ArraySlice<UInt8>
    /// The closing brackets that are still expected, the innermost last.
    private var closers: [Unicode.Scalar] = []
    /// Whether the current statement is past its `=`.
    private var isValue: Bool = false

    /// The number of the first line that toml++ must not get; nil if there is none. That includes dates and times,
    /// which no setting of containerd has.
    static func rejectedLine(in text: String) -> Int? {
        let bytes: [UInt8] = Array(text.utf8)
        let byteOrderMark: [UInt8] = [0xEF, 0xBB, 0xBF]
        var syntax = TOMLSyntax(rest: bytes.dropFirst(bytes.starts(with: byteOrderMark) ? byteOrderMark.count : 0))
        while let unit: UInt8 = syntax.rest.first {
            let position: Int = syntax.rest.startIndex
            guard syntax.take(Unicode.Scalar(unit)) else { return bytes[..<position].count { $0 == 10 } + 1 }
        }
        return nil
    }

    /// Consumes the token that begins with this character. Returns whether it is acceptable.
    private mutating func take(_ first: Unicode.Scalar) -> Bool {
        if first == "\"" || first == "'" { return takeString(quote: UInt8(ascii: first)) }
        if Self.isBareKey(UInt8(first.value)) {
            let word: ArraySlice<UInt8> = rest.prefix(while: Self.isBareKey)
            rest = rest.dropFirst(word.count)
            let isDate: Bool = word.drop(while: Self.isDigit).first == UInt8(ascii: "-") && first != "-"
            return !(isValue && isDate && next != UInt8(ascii: "="))
        }
        rest = rest.dropFirst()
        switch first {
        case "#": rest = rest.drop { $0 != 10 }
        case "=": isValue = true
        case "\n": if closers.isEmpty { isValue = false }
        case "[":
            closers.append("]")
            if isValue || closers.count == 1 && next == UInt8(ascii: "[") { return true }
            return next.map { Self.isBareKey($0) || "\"'".utf8.contains($0) } == true
        case "{": closers.append("}")
        case "]", "}": return closers.popLast() == first
        default: return " \t\r.,+".unicodeScalars.contains(first)
        }
        return true
    }

    private mutating func takeString(quote: UInt8) -> Bool {
        let isMultiline: Bool = rest.starts(with: [quote, quote, quote])
        let delimiter: [UInt8] = Array(repeating: quote, count: isMultiline ? 3 : 1)
        rest = rest.dropFirst(delimiter.count)
        while !rest.starts(with: delimiter) {
            guard let unit: UInt8 = rest.popFirst(), isMultiline || unit != 10 else { return false }
            guard unit == UInt8(ascii: "\\"), quote == UInt8(ascii: "\"") else { continue }
            // toml++ asserts on some non-ASCII characters when it checks for whitespace.
            guard let escaped: UInt8 = rest.popFirst(), escaped < 128 else { return false }
        }
        // Up to two quotes before the delimiter belong to a multi-line string.
        rest = rest.dropFirst(isMultiline ? rest.prefix(5).prefix { $0 == quote }.count : 1)
        return true
    }

    private var next: UInt8? { rest.first { $0 != 32 && $0 != 9 } }

    private static func isDigit(_ unit: UInt8) -> Bool { (48...57).contains(unit) }

    private static func isBareKey(_ unit: UInt8) -> Bool {
        isDigit(unit) || (65...90).contains(unit) || (97...122).contains(unit) || "_-".utf8.contains(unit)
    }
}

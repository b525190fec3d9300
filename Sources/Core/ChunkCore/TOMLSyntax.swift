/// A pass over a TOML document before toml++ gets it. toml++ aborts the process on some malformed input, recurses
/// without a limit, and forgets the order of tables, which decides the order of containerd's hosts.
package struct TOMLSyntax {
    /// A line is malformed, exceeds a limit, or has a date or a time, which no setting of containerd has. It quotes nothing.
    package struct Rejection: Error {
        package let description: String
    }

    /// Limit of nested arrays and inline tables.
    private static let maxDepth: Int = 8
    /// Limit of the dots in one key.
    private static let maxDots: Int = 16

    /// The document without its comments and its byte order mark.
    package private(set) var text: String = ""
    /// The table headers in file order. Each is a document by itself, such as `[host."https://a.example".header]`.
    package private(set) var headers: [String] = []

    private var rest: ArraySlice<UInt8>
    /// The closing brackets that are still expected, the innermost last.
    private var closers: [Unicode.Scalar] = []
    /// Whether the current statement is past its `=`.
    private var isValue: Bool = false
    private var dots: Int = 0

    package init(_ bytes: [UInt8]) throws(Rejection) {
        // toml++ would take a NUL for the end of the document.
        guard !bytes.contains(0) else { throw Rejection(description: "\(TextFile.EncodingError.nul)") }
        rest = bytes.droppingByteOrderMark
        while let first = rest.first.map({ Unicode.Scalar($0) }) {
            if first == "#" {
                rest = rest.drop { $0 != 10 }
                continue
            }
            let start = rest.startIndex
            let isInHeader = !isValue && !closers.isEmpty
            guard take(first), let token = String(validating: bytes[start..<rest.startIndex], as: UTF8.self) else {
                throw Rejection(description: "line \(bytes[..<start].count { $0 == 10 } + 1): malformed TOML")
            }
            text += token
            if isInHeader, !headers.isEmpty {
                headers[headers.count - 1] += token
            } else if first == "[", !isValue {
                headers.append(token)
            }
        }
    }

    /// A basic string (toml.io v1.0.0, "String").
    package static func quoted(_ text: String) -> String {
        var result = "\""
        for scalar in text.unicodeScalars {
            switch scalar.value {
            case 0x22, 0x5C: result += "\\\(scalar)"
            case ..<0x20, 0x7F: result += "\\u00" + (scalar.value < 16 ? "0" : "") + String(scalar.value, radix: 16)
            default: result.unicodeScalars.append(scalar)
            }
        }
        return result + "\""
    }

    /// Consumes the token that begins with this character. Returns whether it is acceptable.
    private mutating func take(_ first: Unicode.Scalar) -> Bool {
        if first == "\"" || first == "'" { return takeString(quote: UInt8(ascii: first)) }
        if Self.isBareKey(UInt8(first.value)) {
            let word = rest.prefix(while: Self.isBareKey)
            rest = rest.dropFirst(word.count)
            let isDate = word.drop { $0.isDigit }.first == UInt8(ascii: "-") && first != "-"
            return !(isValue && isDate && next != UInt8(ascii: "="))
        }
        rest = rest.dropFirst()
        if "=,\n".unicodeScalars.contains(first) { dots = 0 }
        switch first {
        case ".": dots += 1
        case "=": isValue = true
        case "\n": if closers.isEmpty { isValue = false }
        case "[":
            closers.append("]")
            let opensTableArray = closers.count == 1 && next == UInt8(ascii: "[")
            let opensKey = next.map { Self.isBareKey($0) || "\"'".utf8.contains($0) } == true
            guard isValue || opensTableArray || opensKey else { return false }
        case "{": closers.append("}")
        case "]", "}": return closers.popLast() == first
        default: return " \t\r,+".unicodeScalars.contains(first)
        }
        return closers.count <= Self.maxDepth && dots <= Self.maxDots
    }

    private mutating func takeString(quote: UInt8) -> Bool {
        let isMultiline = rest.starts(with: [quote, quote, quote])
        let delimiter = Array(repeating: quote, count: isMultiline ? 3 : 1)
        rest = rest.dropFirst(delimiter.count)
        while !rest.starts(with: delimiter) {
            guard let unit = rest.popFirst(), isMultiline || unit != 10 else { return false }
            guard unit == UInt8(ascii: "\\"), quote == UInt8(ascii: "\"") else { continue }
            // toml++ asserts on some non-ASCII characters when it checks for whitespace.
            guard let escaped = rest.popFirst(), escaped < 128 else { return false }
        }
        // Up to two quotes before the delimiter belong to a multi-line string.
        rest = rest.dropFirst(isMultiline ? rest.prefix(5).prefix { $0 == quote }.count : 1)
        return true
    }

    private var next: UInt8? { rest.first { $0 != 32 && $0 != 9 } }

    private static func isBareKey(_ unit: UInt8) -> Bool {
        unit.isDigit || (65...90).contains(unit) || (97...122).contains(unit) || "_-".utf8.contains(unit)
    }
}

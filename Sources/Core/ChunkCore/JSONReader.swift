/// Walks through JSON text. It checks only what it needs: a text that is no JSON may pass, but never traps or hangs.
struct JSONReader {
    private let bytes: [UInt8]
    private var at = 0

    init(_ bytes: [UInt8]) { self.bytes = bytes }

    private func invalid(_ expected: String) -> ImageDocument.Invalid {
        ImageDocument.Invalid(description: "not an image document: expected \(expected) at byte \(at)")
    }

    private mutating func skipSpace() {
        while at < bytes.count, [0x20, 0x09, 0x0A, 0x0D].contains(bytes[at]) { at += 1 }
    }

    /// Takes a byte if it comes next.
    private mutating func take(_ character: Unicode.Scalar) -> Bool {
        skipSpace()
        guard at < bytes.count, bytes[at] == UInt8(ascii: character) else { return false }
        at += 1
        return true
    }

    /// Calls `member` for each member of an object. It returns whether it has read the value.
    mutating func object(
        _ member: (String, inout JSONReader) throws(ImageDocument.Invalid) -> Bool
    ) throws(ImageDocument.Invalid) {
        guard take("{") else { throw invalid("an object") }
        if take("}") { return }
        repeat {
            let key = String(decoding: try string(), as: UTF8.self)
            guard take(":") else { throw invalid("':'") }
            if try !member(key, &self) { try skipValue() }
        } while take(",")
        guard take("}") else { throw invalid("'}'") }
    }

    /// Like `object`, but decodes the keys, rejects one that is repeated, and skips members that are null.
    mutating func members(
        limit: Int, _ member: (String, inout JSONReader) throws(ImageDocument.Invalid) -> Bool
    ) throws(ImageDocument.Invalid) {
        var seen: Set<String> = []
        try object { raw, value throws(ImageDocument.Invalid) in
            guard let key: String = Self.unescape(ArraySlice(raw.utf8)) else { throw value.invalid("a valid key") }
            guard seen.insert(key).inserted else { throw value.invalid("only one \(FileList.quote(key))") }
            guard seen.count <= limit else { throw value.invalid("at most \(limit) members") }
            if value.takeNull() { return true }
            return try member(key, &value)
        }
    }

    /// Go writes an empty list or map as null.
    private mutating func takeNull() -> Bool {
        skipSpace()
        guard bytes[at...].starts(with: "null".utf8) else { return false }
        at += 4
        return true
    }

    mutating func array(
        _ element: (inout JSONReader) throws(ImageDocument.Invalid) -> Void
    ) throws(ImageDocument.Invalid) {
        if takeNull() { return }
        guard take("[") else { throw invalid("a list") }
        if take("]") { return }
        repeat { try element(&self) } while take(",")
        guard take("]") else { throw invalid("']'") }
    }

    mutating func digest() throws(ImageDocument.Invalid) -> Digest {
        guard let digest = Digest(String(decoding: try string(), as: UTF8.self)) else { throw invalid("a digest") }
        return digest
    }

    /// The characters of a number; empty if none comes next.
    mutating func number() -> String {
        skipSpace()
        let found: ArraySlice<UInt8> = bytes[at...].prefix { $0.isDigit || "+-.eE".utf8.contains($0) }
        at = found.endIndex
        return String(decoding: found, as: UTF8.self)
    }

    /// A string with its escapes decoded.
    mutating func text() throws(ImageDocument.Invalid) -> String {
        guard let text: String = Self.unescape(try string()) else { throw invalid("valid Unicode") }
        return text
    }

    private static let escapes: [UInt8: UInt8] = Dictionary(
        uniqueKeysWithValues: zip("\"\\/bfnrt".utf8, "\"\\/\u{8}\u{C}\n\r\t".utf8))

    /// Nil for unknown escapes, unpaired surrogates and invalid UTF-8.
    private static func unescape(_ raw: ArraySlice<UInt8>) -> String? {
        var (rest, out): (ArraySlice<UInt8>, [UInt8]) = (raw, [])
        while let escape: Int = rest.firstIndex(of: 0x5C) {
            out += rest[..<escape]
            rest = rest[escape...]
            if let letter: UInt8 = rest.dropFirst().first, let byte: UInt8 = escapes[letter] {
                out.append(byte)
                rest = rest.dropFirst(2)
                continue
            }
            var units: [UInt16] = []
            while rest.starts(with: "\\u".utf8) {
                let digits: [UInt8] = rest.dropFirst(2).prefix(4).compactMap(\.hexValue)
                guard digits.count == 4 else { return nil }
                units.append(digits.reduce(UInt16(0)) { $0 << 4 | UInt16($1) })
                rest = rest.dropFirst(6)
            }
            guard !units.isEmpty, let text: String = String(validating: units, as: UTF16.self) else { return nil }
            out += text.utf8
        }
        out += rest
        return String(validating: out, as: UTF8.self)
    }

    /// The text of a string, with its escapes as they are.
    private mutating func string() throws(ImageDocument.Invalid) -> ArraySlice<UInt8> {
        guard take("\"") else { throw invalid("a string") }
        let start = at
        while at < bytes.count, bytes[at] != UInt8(ascii: "\"") { at += bytes[at] == UInt8(ascii: "\\") ? 2 : 1 }
        guard at < bytes.count else { throw invalid("the end of a string") }
        at += 1
        return bytes[start..<at - 1]
    }

    /// Skips a value of any kind, by counting its brackets.
    private mutating func skipValue() throws(ImageDocument.Invalid) {
        var depth = 0
        skipSpace()
        while at < bytes.count {
            switch bytes[at] {
            case UInt8(ascii: "\""): _ = try string()
            case UInt8(ascii: "{"), UInt8(ascii: "["):
                depth += 1
                at += 1
            case UInt8(ascii: "}"), UInt8(ascii: "]"):
                if depth == 0 { return }
                depth -= 1
                at += 1
            case UInt8(ascii: ",") where depth == 0: return
            default: at += 1
            }
        }
    }
}

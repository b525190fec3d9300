import ChunkCore

/// Finds elements in the flat XML that S3 and STS send, where no element contains another of its name. Value type.
///
/// Each search is one pass over the text. Callers limit its size.
struct XMLText {
    private static let entities: [String: Unicode.Scalar] = [
        "amp": "&", "lt": "<", "gt": ">", "quot": "\"", "apos": "'",
    ]

    private let bytes: ArraySlice<UInt8>

    init(_ bytes: ArraySlice<UInt8>) { self.bytes = bytes }

    /// The contents of the elements with this name, at any depth. One that is not closed is left out.
    func elements(_ name: String) -> [XMLText] {
        let (opening, closing): ([UInt8], [UInt8]) = (Array("<\(name)".utf8), Array("</\(name)>".utf8))
        var (found, rest): ([XMLText], ArraySlice<UInt8>) = ([], bytes)
        while let tag: Range<Int> = Self.find(opening, in: rest) {
            rest = rest[tag.upperBound...]
            guard let next: UInt8 = rest.first, next == UInt8(ascii: ">") || next <= 32 else { continue }
            guard let end: Int = rest.firstIndex(of: UInt8(ascii: ">")) else { break }
            let isEmpty: Bool = bytes[end - 1] == UInt8(ascii: "/")
            rest = rest[(end + 1)...]
            if isEmpty { continue }
            guard let close: Range<Int> = Self.find(closing, in: rest) else { break }
            found.append(XMLText(rest[..<close.lowerBound]))
            rest = rest[close.upperBound...]
        }
        return found
    }

    /// Whether more than `limit` elements are open at some point. It reads no further than that point.
    func isNested(deeperThan limit: Int) -> Bool {
        var (depth, previous) = (0, UInt8(0))
        for byte in bytes {
            switch (Unicode.Scalar(previous), Unicode.Scalar(byte)) {
            case ("<", "/"), ("/", ">"): depth = max(0, depth - 1)
            case ("<", "?"), ("<", "!"): break
            case ("<", _): depth += 1
            default: break
            }
            if depth > limit { return true }
            previous = byte
        }
        return false
    }

    private static func find(_ tag: [UInt8], in text: ArraySlice<UInt8>) -> Range<Int>? {
        text.indices.first { text[$0] == tag[0] && text[$0...].starts(with: tag) }.map { $0..<$0 + tag.count }
    }

    /// The text of the first element with this name. Nil if there is none, or its text is malformed.
    subscript(name: String) -> String? {
        guard var rest: ArraySlice<UInt8> = elements(name).first?.bytes else { return nil }
        var text: [UInt8] = []
        while let byte: UInt8 = rest.popFirst() {
            guard byte == UInt8(ascii: "&") else {
                text.append(byte)
                continue
            }
            guard let end: Int = rest.prefix(10).firstIndex(of: UInt8(ascii: ";")),
                let scalar: Unicode.Scalar = Self.scalar(String(decoding: rest[..<end], as: UTF8.self))
            else { return nil }
            text += scalar.utf8
            rest = rest[(end + 1)...]
        }
        return String(validating: text, as: UTF8.self)
    }

    private static func scalar(_ entity: String) -> Unicode.Scalar? {
        guard entity.hasPrefix("#") else { return entities[entity] }
        let value: UInt32? =
            entity.hasPrefix("#x") ? UInt32(entity.dropFirst(2), radix: 16) : UInt32(entity.dropFirst())
        return value.flatMap { Unicode.Scalar($0) }
    }
}

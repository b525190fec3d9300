import RegistryClient

/// The text of a JSON object, edited so that all other members keep their bytes and their order. Pure.
package struct JSONObjectText: Sendable {
    private struct Member {
        let key: Range<Int>
        let value: Range<Int>
    }

    /// Limit of a text in bytes.
    package static let maxBytes = 1 << 20
    private static let space = Array(" \t\r\n".utf8)

    private var bytes: [UInt8]

    package var text: String { String(decoding: bytes, as: UTF8.self) }

    /// Nil unless `text` is a JSON object. Like dockerd, it takes an empty text for an empty object.
    package init?(_ text: String) {
        bytes = Array(text.utf8)
        if bytes.starts(with: [0xEF, 0xBB, 0xBF]) { bytes.removeFirst(3) }
        if bytes.allSatisfy(Self.space.contains) { bytes = Array("{}\n".utf8) }
        guard bytes.count <= Self.maxBytes, !bytes.contains(0),
            case .object? = try? OCIJSON.decode(JSONValue.self, from: bytes)
        else { return nil }
    }

    /// The text of a member's value. Of equal keys the last counts, as in Go. `key` must need no escapes.
    package subscript(key: String) -> String? {
        get {
            let members = members
            return index(of: key, in: members).map { String(decoding: bytes[members[$0].value], as: UTF8.self) }
        }
        set {
            let members = members
            switch (index(of: key, in: members), newValue) {
            case (let index?, let value?): bytes.replaceSubrange(members[index].value, with: value.utf8)
            case (let index?, nil): remove(at: index, of: members)
            case (nil, let value?): append("\"\(key)\": \(value)", after: members.last)
            case (nil, nil): break
            }
        }
    }

    private func index(of key: String, in members: [Member]) -> Int? {
        members.lastIndex { bytes[$0.key].elementsEqual("\"\(key)\"".utf8) }
    }

    private mutating func append(_ member: String, after last: Member?) {
        guard let last else {
            guard let open = bytes.firstIndex(of: UInt8(ascii: "{")) else { return }
            return bytes.insert(contentsOf: "\n  \(member)\n".utf8, at: open + 1)
        }
        let indent = Array(bytes[..<last.key.lowerBound].reversed().prefix(while: Self.space.contains).reversed())
        bytes.insert(contentsOf: [UInt8(ascii: ",")] + indent + Array(member.utf8), at: last.value.upperBound)
    }

    private mutating func remove(at index: Int, of members: [Member]) {
        if index > 0 {
            bytes.removeSubrange(members[index - 1].value.upperBound..<members[index].value.upperBound)
        } else if members.count > 1 {
            bytes.removeSubrange(members[0].key.lowerBound..<members[1].key.lowerBound)
        } else {
            bytes = Array("{}".utf8)
        }
    }

    private var members: [Member] {
        var found: [Member] = []
        // The starts of the current member's key and value, and the end of its key.
        var (key, keyEnd, value): (Int?, Int?, Int?)
        var (depth, end, isInString, isEscaped) = (0, 0, false, false)
        for (index, byte) in bytes.enumerated() where isInString || !Self.space.contains(byte) {
            defer { end = index + 1 }
            let character = Unicode.Scalar(byte)
            if isInString {
                (isInString, isEscaped) = (isEscaped || character != "\"", !isEscaped && character == "\\")
                continue
            }
            if depth == 1, character == "," || character == "}" {
                if let key, let keyEnd, let value { found.append(Member(key: key..<keyEnd, value: value..<end)) }
                (key, keyEnd, value) = (nil, nil, nil)
            } else if depth == 1 {
                if key == nil {
                    key = index
                } else if keyEnd == nil {
                    keyEnd = end
                } else if value == nil {
                    value = index
                }
            }
            isInString = character == "\""
            depth += character == "{" || character == "[" ? 1 : character == "}" || character == "]" ? -1 : 0
        }
        return found
    }
}

/// The name of a node: the last path segment of its identity `spiffe://<trust-domain>/chunkd/node/<name>`. A peer is
/// identified by its name alone; addresses are advice.
///
/// Every value is validated: 1...63 characters of `[a-z0-9.-]`, the first and the last a letter or digit, no two dots
/// in a row. So a name is safe as a path segment, a host label, an HTTP header token and a metric label, and never `.`
/// or `..` (SPIFFE-ID section 2.2 forbids those segments).
///
/// Value type, safe to use from any thread. Ordered by bytes.
package struct NodeName: Hashable, Sendable {
    /// The validated text.
    package let text: String

    /// Maximum length of a name in bytes: that of a DNS label (RFC 1035, section 2.3.4).
    package static let maxByteCount = 63

    /// Validates a name; nil when it is not a valid one.
    package init?(_ text: some StringProtocol) {
        let bytes = text.utf8
        guard !bytes.isEmpty, bytes.count <= Self.maxByteCount else { return nil }
        var previous: UInt8 = 0
        for byte in bytes {
            let isDot = byte == UInt8(ascii: ".")
            guard byte.isLowerAlphanumeric || isDot || byte == UInt8(ascii: "-") else { return nil }
            if isDot, previous == byte { return nil }
            previous = byte
        }
        guard let first = bytes.first, first.isLowerAlphanumeric, previous.isLowerAlphanumeric else { return nil }
        self.text = String(text)
    }

}

extension NodeName: Comparable, TextCodable {
    package static let kind = "node name"

    package static func < (a: NodeName, b: NodeName) -> Bool { a.text < b.text }

    package var description: String { text }
}

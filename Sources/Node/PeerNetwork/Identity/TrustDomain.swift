import ChunkCore

/// The trust domain of a cluster's identities: 1...255 characters of `[a-z0-9._-]` (SPIFFE-ID section 2.1).
///
/// Value type, safe to use from any thread.
package struct TrustDomain: Hashable, Sendable, CustomStringConvertible {
    package let text: String

    package static let maxByteCount = 255
    /// The path between a trust domain and a node's name.
    private static let path = "/chunkd/node/"
    private static let scheme = "spiffe://"
    /// Longest SPIFFE id in bytes (SPIFFE-ID section 2.3); longer URI names are not looked at.
    package static let maxIDBytes = 2048

    /// Validates a trust domain; nil when it breaks the rule above.
    package init?(_ text: some StringProtocol) {
        let bytes = text.utf8
        guard !bytes.isEmpty, bytes.count <= Self.maxByteCount,
            bytes.allSatisfy({ $0.isLowerAlphanumeric || ".-_".utf8.contains($0) })
        else { return nil }
        self.text = String(text)
    }

    package var description: String { text }

    /// `spiffe://<trust-domain>/chunkd/node/<name>`
    package func id(of name: NodeName) -> String { Self.scheme + text + Self.path + name.text }

    /// `spiffe://<trust-domain>/chunkd/indexer/<name>`: no node has it, so no node can attest layers.
    package func id(ofIndexer name: NodeName) -> String { Self.scheme + text + Self.indexerPath + name.text }
    private static let indexerPath = "/chunkd/indexer/"

    /// `spiffe://<trust-domain>/chunkd/issuer`
    package var issuerID: String { Self.scheme + text + "/chunkd/issuer" }

    /// The indexer's name in a SPIFFE id of this trust domain; nil for any other id.
    func indexer(in id: String) -> NodeName? {
        let prefix = Self.scheme + text + Self.indexerPath
        return id.utf8.starts(with: prefix.utf8) ? NodeName(String(id.dropFirst(prefix.count))) : nil
    }

    /// The node's name in a SPIFFE id of this trust domain. Compared byte by byte: a scheme or trust domain in upper
    /// case, an escape, a query, a port or a trailing slash is another name and refused.
    package func name(in id: String) throws(IdentityError) -> NodeName {
        let domain = Self.scheme + text
        guard id.utf8.starts(with: (domain + "/").utf8) else {
            throw IdentityError(.otherTrustDomain, "expected a name under \(domain)/, found \(id)")
        }
        let prefix = domain + Self.path
        // Bytes are compared, not characters: a combining mark behind the prefix would belong to its last character,
        // and would be dropped with it.
        guard id.utf8.starts(with: prefix.utf8), let name = NodeName(Substring(id.utf8.dropFirst(prefix.utf8.count)))
        else {
            let rule: String =
                id.utf8.starts(with: prefix.utf8) ? " (NAME: 1 to \(NodeName.maxByteCount) of a-z 0-9 . -)" : ""
            throw IdentityError(.notANode, "expected \(prefix)NAME, found \(id)\(rule)")
        }
        return name
    }
}

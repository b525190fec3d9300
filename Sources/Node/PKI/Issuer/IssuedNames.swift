import ChunkCore
import Integrity

/// Derives the names in certificates from the names of Kubernetes objects.
///
/// A Kubernetes node name is a DNS subdomain (RFC 1123), so it never has a hyphen next to a dot. Every derived name has
/// one, and therefore cannot be the name of a real node.
package enum IssuedNames {
    /// 128 bits of SHA-256.
    private static let hashDigits: Int = 32

    /// The name in the indexer's signing certificate. It outlives the indexer's pods.
    static let signer: NodeName = valid("cluster")

    /// The node's own name if chunkd can use it, otherwise `PREFIX.-HASH`.
    package static func node(_ name: String) -> NodeName {
        if let plain: NodeName = NodeName(name), !name.contains(".-"), !name.contains("-.") { return plain }
        let label: [UInt8] = Array(name.utf8.prefix { $0 != UInt8(ascii: ".") })
        var prefix: [UInt8] = Array(label.prefix(NodeName.maxByteCount - hashDigits - ".-".count))
        while prefix.last == UInt8(ascii: "-") { prefix.removeLast() }
        let readable: String = NodeName(String(decoding: prefix, as: UTF8.self))?.text ?? "node"
        return valid("\(readable).-\(hash(name))")
    }

    /// The name of an indexer pod among its peers.
    static func indexer(podUID: String) -> NodeName { valid("indexer-.\(hash(podUID))") }

    private static func hash(_ text: String) -> Substring { SHA256.hash(Array(text.utf8)).hex.prefix(hashDigits) }

    private static func valid(_ text: String) -> NodeName {
        guard let name: NodeName = NodeName(text) else { preconditionFailure("\(text) is not a node name") }
        return name
    }
}

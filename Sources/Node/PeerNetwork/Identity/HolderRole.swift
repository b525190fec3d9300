import CTLS
import Gossip

/// The CA's statement that a node may learn the names of private images: docs/internals/formats/cluster.md,
/// "The holder role".
package enum HolderRole {
    /// Earlier releases ignore DNS names, but reject a second URI.
    package static let dnsName: String = "holder.chunkd.invalid"

    /// When the role of a record's signer ends, in Unix seconds; nil if it has none. The record must have been verified.
    package static func expiry(in record: NodeRecord) -> Int64? {
        guard let signed = SignedRecord(bytes: record.proof), let proof = try? RecordProof(signed.signature),
            let leaf = try? Certificate(der: proof.chain[0]), leaf.isHolder
        else { return nil }
        return leaf.notAfter
    }
}

extension Certificate {
    var isHolder: Bool {
        defer { ERR_clear_error() }
        let flags = UInt32(X509_CHECK_FLAG_NO_WILDCARDS | X509_CHECK_FLAG_NEVER_CHECK_SUBJECT)
        // Some CAs repeat the node's name as a DNS name, and a node may choose its name.
        return X509_check_host(pointer, HolderRole.dnsName, 0, flags, nil) == 1
            && (try? uriName())?.hasSuffix("/" + HolderRole.dnsName) == false
    }
}

import ControlAPI
import PeerNetwork

/// Why another node is missing or not used. The raw values are public: docs/reference/status.md lists them.
enum PeerFault: String, CaseIterable, Sendable {
    case otherCA = "other_ca"
    case otherTrustDomain = "other_trust_domain"
    case expired = "certificate_expired"
    case notYetValid = "certificate_not_yet_valid"
    case invalidCertificate = "certificate_invalid"
    case rejectsThisNode = "rejects_this_node"
    case versionMismatch = "version_mismatch"
    case handshakeFailed = "handshake_failed"
    case seedUnreachable = "seed_unreachable"
    case seedUnresolved = "seed_unresolved"
    case seedsFile = "seeds_file_unreadable"
    case wrongAddress = "wrong_address"
    case largePacketsDropped = "large_packets_dropped"
    case unreachable
    case quarantined
    case backingOff = "backing_off"
    case slowLink = "slow_link"
    case denied

    /// The fault of a rejected certificate. Nil for other refusals, which any port scanner causes.
    init?(_ refusal: PeerRefusalReason) {
        switch refusal {
        case .unknownAuthority: self = .otherCA
        case .otherTrustDomain: self = .otherTrustDomain
        case .expired: self = .expired
        case .notYetValid: self = .notYetValid
        case .denied: self = .denied
        case .wrongUsage, .notALeaf, .noURIName, .severalURINames, .notANode, .invalidCertificate, .chainTooLong:
            self = .invalidCertificate
        default: return nil
        }
    }

    /// The fault behind a failed gossip request. Nil if the cause is local, or the peer is only busy.
    init?(_ error: PeerError) {
        switch error.code {
        case .noIdentity, .cancelled, .overloaded: return nil
        case .untrusted where error.refusal == .wrongName: self = .wrongAddress
        case .denied, .untrusted: self = error.refusal.flatMap { PeerFault($0) } ?? .unreachable
        case .unreachable, .timeout: self = .unreachable
        // In TLS 1.3 the client's handshake ends before the server checks the client's certificate (RFC 8446,
        // section 4.4.2.4), so a rejection arrives as an alert or a reset on a new, verified connection.
        case .broken: self = error.isAfterHandshake ? .rejectsThisNode : .unreachable
        case .handshake, .peerOverloaded: self = error.isAfterHandshake ? .rejectsThisNode : .handshakeFailed
        case .unexpected:
            guard let status: Int = error.status, (400..<500).contains(status) else { return nil }
            self = .versionMismatch
        }
    }

    /// Whether a restart or an overloaded node can cause it, so that one occurrence proves nothing.
    var mayBeTransient: Bool { [.unreachable, .handshakeFailed, .rejectsThisNode, .wrongAddress].contains(self) }

    /// Completes a sentence whose subject is the node or seed.
    var predicate: String {
        switch self {
        case .otherCA: "has a certificate from another certificate authority"
        case .otherTrustDomain: "is in another trust domain"
        case .expired: "has an expired certificate"
        case .notYetValid: "has a certificate that is not valid yet"
        case .invalidCertificate: "has no valid node certificate"
        case .rejectsThisNode: "rejects this node's certificate"
        case .versionMismatch: "does not understand this node's protocol version"
        case .handshakeFailed: "does not complete the TLS handshake"
        case .seedUnreachable, .unreachable: "is unreachable"
        case .wrongAddress: "advertises an address at which another node answers"
        case .largePacketsDropped: "is reachable only with small packets"
        case .slowLink: "was so slow that the registry was used instead"
        case .seedUnresolved: "does not resolve"
        case .seedsFile: "cannot be read"
        case .quarantined: "is quarantined for sending corrupt data"
        case .backingOff: "is skipped after failed requests"
        case .denied: "is on this node's deny list"
        }
    }

    var advice: String {
        switch self {
        case .otherCA:
            "issue all certificates from one CA (chunkctl cluster invite), or put both CAs in every cluster.caFile; "
                + "with cert-manager, put both in the ConfigMap of the chart's certificates.certManager.trustBundle"
        case .otherTrustDomain: "use the same cluster.trustDomain on all nodes, with certificates issued for it"
        case .expired: "renew that node's certificate, and check the clocks of both nodes"
        case .notYetValid: "synchronize the clocks of both nodes and the CA"
        case .invalidCertificate: "run chunkctl pki inspect on that certificate, and reissue it"
        case .rejectsThisNode:
            "run chunkctl peers there for the reason; check its cluster.caFile, cluster.denyFile and clock"
        case .versionMismatch: "upgrade the older node (docs/install/upgrading.md)"
        case .handshakeFailed: "check that this is chunkd's peer port, and that the node has its certificate"
        case .seedUnreachable:
            "check cluster.seeds and cluster.seedsFile, that chunkd runs there, and that firewalls allow the TCP port"
        case .seedUnresolved: "correct the name in cluster.seeds or cluster.seedsFile, or check this node's DNS"
        case .seedsFile: "create the file, and let chunkd's user read it"
        case .unreachable:
            "check that chunkd runs there, that it advertises the right address (cluster.advertise; on Kubernetes, "
                + "the kubelet's --node-ip), and that firewalls allow the TCP port; a removed node is listed for an hour"
        case .wrongAddress:
            "set cluster.advertise on that node to an address that its peers reach; on Kubernetes it is the pod's IP, "
                + "so check the kubelet's --node-ip, unless the pod is gone"
        case .largePacketsDropped:
            "lower the MTU of both nodes (without hostNetwork, of the pod network) to that of the path, "
                + "and allow ICMP \"packet too big\""
        case .slowLink:
            "check the speed and load of both nodes' links, and that node's cluster.uploadRate; "
                + "it is listed until a fast download, or for ten minutes"
        case .quarantined: "run chunkctl verify on that node, and check its disk and memory"
        case .backingOff: "it is retried automatically; if this recurs, check that node's load and network"
        case .denied: "to admit it again, remove its name from cluster.denyFile"
        }
    }

    /// Never a failure, since this node still works. A denied node is what the operator asked for.
    func problem(_ subject: String, detail: String = "", node: String? = nil, address: String? = nil) -> ClusterProblem
    {
        ClusterProblem(
            reason: rawValue, check: "peers (\(rawValue))", status: self == .denied ? .ok : .warn, node: node,
            address: address, found: "\(subject) \(predicate)" + (detail.isEmpty ? "" : " (\(detail))"), advice: advice)
    }
}

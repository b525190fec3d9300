import ChunkCore
import PeerNetwork

/// What the issuer and its clients agree on: docs/internals/formats/cluster.md, "The issuer".
enum IssuerProtocol {
    /// A P-256 certificate signing request has about 400 bytes in PEM.
    static let maxRequestBytes: Int = 4 << 10
    static let maxResponseBytes: Int = 32 << 10
    /// A bound token has about 1,200 bytes.
    static let maxTokenBytes: Int = 8 << 10
    /// A certificate's validity starts this long before it is issued, for clocks that are behind.
    static let backdateSeconds: Int64 = 300

    /// Whether the text can be a bearer token: printable ASCII without spaces, within the limit.
    static func isToken(_ text: some StringProtocol) -> Bool {
        (1...maxTokenBytes).contains(text.utf8.count) && text.utf8.allSatisfy { (33...126).contains($0) }
    }
}

/// The certificates that a client can request.
package enum CertificateKind: String, Sendable, CaseIterable {
    /// For mutual TLS between peers.
    case node
    /// For signing indexes.
    case indexer

    var path: String { "/v1/certificates/" + rawValue }

    func uri(of name: NodeName, in domain: TrustDomain) -> String {
        self == .node ? domain.id(of: name) : domain.id(ofIndexer: name)
    }
}

/// A set of CA certificates, for verifying certificates that need not be a node's. Thread-safe.
package struct TrustBundle: Sendable {
    /// A leaf certificate that leads to the bundle. The caller checks its times.
    package struct Leaf: Sendable {
        /// The single URI name.
        package let uri: String
        /// The period in which the whole chain is valid, in seconds since 1970.
        package let notBefore: Int64
        package let notAfter: Int64
        package let isHolder: Bool
    }

    package let certificates: [Certificate]
    private let store: TrustStore

    package init(pem: [UInt8]) throws(IdentityError) {
        certificates = try Certificate.all(pem: pem, limit: IdentityFiles.maxAuthorities)
        store = try TrustStore(certificates)
    }

    /// Verifies a PEM chain, leaf first, and that the PEM key belongs to the leaf.
    package func verify(certificate: [UInt8], key: [UInt8]) throws(IdentityError) -> Leaf {
        let chain: [Certificate] = try Certificate.all(pem: certificate, limit: Certificate.maxChain)
        guard try PrivateKey(pem: key).belongs(to: chain[0]) else {
            throw IdentityError(.keyMismatch, "the key does not belong to the certificate")
        }
        return try verify(chain)
    }

    func verify(_ chain: [Certificate]) throws(IdentityError) -> Leaf {
        guard let leaf: Certificate = chain.first else { throw IdentityError(.noCertificate, "no certificate") }
        let times: (notBefore: Int64, notAfter: Int64) = try store.verify(chain)
        guard !leaf.isAuthority else { throw IdentityError(.notALeaf, "the certificate is a CA certificate") }
        return Leaf(
            uri: try leaf.uriName(), notBefore: times.notBefore, notAfter: times.notAfter, isHolder: leaf.isHolder)
    }
}

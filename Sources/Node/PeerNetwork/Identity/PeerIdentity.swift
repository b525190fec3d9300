import CTLS
import ChunkCore
import NIOCore
import NIOSSL

/// This node's identity and the authorities it trusts: certificate, key, bundle and deny list, which fit together.
///
/// An identity never changes. New files make a new one with a higher generation. Safe from any thread.
package final class PeerIdentity: Sendable {
    package let name: NodeName
    /// One more than the generation of the identity that this one replaced.
    package let generation: UInt64
    /// The time when our chain expires, in seconds since 1970.
    package let notAfter: Int64
    /// Verifies others against this identity's bundle and deny list.
    package let verifier: PeerVerifier
    package let denied: Set<NodeName>
    let chain: [Certificate]
    let key: PrivateKey
    private let verified: VerifiedPeer
    /// The TLS server's settings; its session tickets are sealed with a key of its own, so no ticket outlives the
    /// identity.
    let serverContext: NIOSSLContext

    package var trustDomain: TrustDomain { verifier.trustDomain }

    /// Nil while our chain is valid; otherwise it has expired or is not valid yet.
    package var timeError: IdentityError? {
        do throws(IdentityError) { try verifier.checkTime(verified) } catch { return error }
        return nil
    }

    /// Our own chain must pass the checks that other nodes make. The deny list is not applied to our own name: the
    /// other nodes apply it to us, and we must still apply it to all other names. The time is left to `timeError`.
    init(
        generation: UInt64, bundle: [Certificate], chain: [Certificate], key: PrivateKey, verifier: PeerVerifier,
        denied: Set<NodeName>
    ) throws(IdentityError) {
        verified = try verifier.peer(chain)
        try chain[0].checkUsable(intermediates: chain.dropFirst())
        self.generation = generation
        self.verifier = verifier
        self.denied = denied
        self.chain = chain
        self.key = key
        name = verified.name
        notAfter = verified.notAfter
        serverContext = try Self.serverContext(bundle: bundle, chain: chain, key: key)
    }

    private static func serverContext(
        bundle: [Certificate], chain: [Certificate], key: PrivateKey
    ) throws(IdentityError) -> NIOSSLContext {
        do {
            let sources = try chain.map { NIOSSLCertificateSource.certificate(try .init(bytes: $0.der, format: .der)) }
            let privateKey = try NIOSSLPrivateKey(bytes: key.der, format: .der)
            var configuration = TLSConfiguration.makeServerConfiguration(
                certificateChain: sources, privateKey: .privateKey(privateKey))
            configuration.minimumTLSVersion = .tlsv13
            configuration.maximumTLSVersion = .tlsv13
            // BoringSSL's default omits Ed25519 and P-521.
            configuration.verifySignatureAlgorithms = [
                .ecdsaSecp256R1Sha256, .ecdsaSecp384R1Sha384, .ecdsaSecp521R1Sha512, .ed25519, .rsaPssRsaeSha256,
                .rsaPssRsaeSha384, .rsaPssRsaeSha512,
            ]
            configuration.applicationProtocols = ["http/1.1"]
            // A certificate is required. Only `PeerVerifier` decides whether it is good.
            configuration.certificateVerification = .noHostnameVerification
            configuration.trustRoots = .certificates(
                try bundle.map { try NIOSSLCertificate(bytes: $0.der, format: .der) })
            configuration.shutdownTimeout = .seconds(1)
            return try NIOSSLContext(configuration: configuration)
        } catch {
            throw IdentityError(.malformedFile, "the TLS server rejects the certificate or key: \(error)")
        }
    }
}

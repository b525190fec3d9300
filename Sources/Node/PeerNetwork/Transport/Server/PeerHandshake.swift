import NIOCore
import NIOSSL

/// The results of one connection's handshake. Belongs to the channel's event loop.
final class PeerHandshake {
    /// This node's identity when the handshake began.
    let identity: PeerIdentity
    let address: String
    private var chain: [[UInt8]] = []
    private var verified: VerifiedPeer?
    private var refusal: IdentityError?

    init(identity: PeerIdentity, address: String) {
        self.identity = identity
        self.address = address
    }

    /// Called by the TLS handler with the certificates of the other side, but not when a session is resumed.
    func verify(_ certificates: [NIOSSLCertificate]) -> Bool {
        do throws(IdentityError) {
            guard let chain = try? certificates.map({ try $0.toDERBytes() }) else {
                throw IdentityError(.malformedCertificate, "certificate is not DER")
            }
            verified = try identity.verifier.verify(chain: chain)
            self.chain = chain
            return true
        } catch {
            refusal = error
            return false
        }
    }

    /// Returns the owner of the connection, with the certificates that prove it.
    func complete(
        _ negotiated: String?, _ tls: NIOSSLServerHandler?
    ) throws(IdentityError) -> (peer: VerifiedPeer, chain: [[UInt8]]) {
        guard negotiated == "http/1.1" else {
            throw IdentityError(.noALPN, "ALPN: expected http/1.1, found \(negotiated ?? "none")")
        }
        if let verified { return (verified, chain) }
        // The session is resumed. This identity's server sealed its ticket after a full verification, so the leaf's
        // name is valid. The time and the deny list are checked again.
        guard let leaf = try? tls?.peerCertificate?.toDERBytes() else {
            throw IdentityError(.noCertificate, "no certificate was sent")
        }
        return (try identity.verifier.nameOfResumed(leaf: leaf), [leaf])
    }

    /// The reason why a handshake failed. Nil when the peer only closed the connection, because it gave up or reloads
    /// its certificate. BoringSSL's errors have no numbers in NIOSSL's interface, so their names are compared.
    func failure(_ error: any Error) -> IdentityError? {
        if let refusal { return refusal }
        if case .handshakeFailed(.sslError([.eofDuringHandshake])) = error as? NIOSSLError { return nil }
        if error is IOError { return nil }
        let text = "\(error)"
        // OpenSSL sends this alert unencrypted, which BoringSSL takes for a damaged record.
        if text.contains("_ALERT_") || text.contains("BAD_PACKET_LENGTH") { return .rejectedByClient }
        let reason: PeerRefusalReason =
            if text.contains("PEER_DID_NOT_RETURN_A_CERTIFICATE") {
                .noCertificate
            } else if text.contains("UNSUPPORTED_PROTOCOL") || text.contains("WRONG_VERSION_NUMBER") {
                .oldProtocol
            } else {
                .handshakeFailed
            }
        return IdentityError(reason, text)
    }
}

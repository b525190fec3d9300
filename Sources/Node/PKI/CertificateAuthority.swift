import CTLS
import PeerNetwork

/// A CA's certificate and key, in memory. Times are seconds since 1970.
struct CertificateAuthority: Sendable {
    /// Twenty years: replacing the CA interrupts peer traffic unless the operator overlaps the old and the new one.
    static let lifetimeSeconds: Int64 = 20 * 365 * 86_400

    /// One or more CA certificates in PEM, as they are stored and published.
    let bundle: String
    let keyPEM: String
    /// The certificate of the bundle that belongs to the key.
    private let certificate: Certificate
    private let key: PrivateKey

    var notAfter: Int64 { certificate.notAfter }

    init(bundle: String, keyPEM: String) throws(IssuerError) {
        self.bundle = bundle
        self.keyPEM = keyPEM
        // Nodes must be able to load whatever is published.
        let all: [Certificate]
        do throws(IdentityError) { all = try TrustBundle(pem: Array(bundle.utf8)).certificates } catch {
            throw IssuerError(.malformed, "ca.crt: \(error.message)")
        }
        let key: PrivateKey
        do throws(IdentityError) { key = try PrivateKey(pem: Array(keyPEM.utf8)) } catch {
            throw IssuerError(.malformed, "ca.key: \(error.message)")
        }
        guard ctls_is_authority_key(key.pointer) == 1 else {
            throw IssuerError(.malformed, "ca.key is not an unencrypted ECDSA, Ed25519 or RSA key in PEM")
        }
        guard let certificate = all.filter(key.belongs).max(by: { $0.notAfter < $1.notAfter }) else {
            throw IssuerError(.malformed, "ca.key does not belong to a certificate in ca.crt")
        }
        self.key = key
        self.certificate = certificate
    }

    /// Creates a self-signed CA with a new key.
    static func generate(for domain: TrustDomain, now: Int64) throws(IssuerError) -> CertificateAuthority {
        let pair = try KeyPair()
        let template = CertificateTemplate(
            role: .authority(maxPathLength: 0), commonName: "chunkd CA", uris: ["spiffe://\(domain)"],
            notBefore: now - IssuerProtocol.backdateSeconds, notAfter: now + lifetimeSeconds)
        let pem: String = try template.sign(pair.publicKey, with: pair.privateKey, of: nil)
        return try CertificateAuthority(bundle: pem, keyPEM: pair.pem)
    }

    /// What a certificate may be used for.
    enum Purpose {
        case peer, holder, signing, server

        fileprivate var usages: [CertificateTemplate.Usage] {
            switch self {
            case .peer, .holder: [.serverAuth, .clientAuth]
            case .signing: [.codeSigning]
            case .server: [.serverAuth]
            }
        }
    }

    /// Signs a leaf certificate, which expires no later than the CA. Returns it in PEM.
    func issue(
        _ purpose: Purpose, uri: String, to publicKey: PublicKey, now: Int64, seconds: Int64
    ) throws(IssuerError) -> String {
        guard now < notAfter else { throw IssuerError(.unavailable, "the CA certificate has expired") }
        let template: CertificateTemplate = CertificateTemplate(
            role: .leaf(purpose.usages, identifiesKey: false), commonName: String(uri.split(separator: "/").last ?? ""),
            uris: [uri], dnsNames: purpose == .holder ? [HolderRole.dnsName] : [],
            notBefore: now - IssuerProtocol.backdateSeconds, notAfter: min(now + seconds, notAfter))
        return try sign(template, for: publicKey)
    }

    /// Signs a certificate with any content and validity. Returns it in PEM.
    func sign(_ template: CertificateTemplate, for publicKey: PublicKey) throws(IssuerError) -> String {
        try template.sign(publicKey, with: key, of: certificate)
    }
}

import FoundationEssentials
import PeerNetwork
import SwiftASN1
import X509

/// A CA's certificate and key, in memory. Times are seconds since 1970.
struct CertificateAuthority: Sendable {
    /// Twenty years: replacing the CA interrupts peer traffic unless the operator overlaps the old and the new one.
    static let lifetimeSeconds: Int64 = 20 * 365 * 86_400

    /// One or more CA certificates in PEM, exactly as they are stored and published.
    let bundle: String
    let keyPEM: String
    /// The certificate of the bundle that belongs to the key.
    private let certificate: Certificate
    private let key: Certificate.PrivateKey

    var notAfter: Int64 { Int64(certificate.notValidAfter.timeIntervalSince1970) }

    init(bundle: String, keyPEM: String) throws(IssuerError) {
        self.bundle = bundle
        self.keyPEM = keyPEM
        // Nodes must be able to load whatever is published.
        do throws(IdentityError) { _ = try TrustBundle(pem: Array(bundle.utf8)) } catch {
            throw IssuerError(.malformed, "ca.crt: \(error.message)")
        }
        // `openssl ecparam -genkey` writes the curve's parameters before the key.
        let blocks: [PEMDocument] = (try? PEMDocument.parseMultiple(pemString: keyPEM)) ?? []
        let keys: [Certificate.PrivateKey] = blocks.compactMap { try? Certificate.PrivateKey(pemDocument: $0) }
        guard let key: Certificate.PrivateKey = keys.first else {
            throw IssuerError(.malformed, "ca.key is not an unencrypted ECDSA, Ed25519 or RSA key in PEM")
        }
        let certificates: [Certificate] = ((try? PEMDocument.parseMultiple(pemString: bundle)) ?? [])
            .compactMap { try? Certificate(pemDocument: $0) }.filter { $0.publicKey == key.publicKey }
        guard let certificate: Certificate = certificates.max(by: { $0.notValidAfter < $1.notValidAfter }) else {
            throw IssuerError(.malformed, "ca.key does not belong to a certificate in ca.crt")
        }
        self.key = key
        self.certificate = certificate
    }

    /// Creates a self-signed CA with a new key.
    static func generate(for domain: TrustDomain, now: Int64) throws(IssuerError) -> CertificateAuthority {
        let pair: KeyPair = KeyPair()
        let template: CertificateTemplate = CertificateTemplate(
            role: .authority(maxPathLength: 0), commonName: "chunkd CA",
            names: [.uniformResourceIdentifier("spiffe://\(domain)")],
            notBefore: now - IssuerProtocol.backdateSeconds, notAfter: now + lifetimeSeconds)
        let pem: String
        do { pem = try template.sign(pair.privateKey.publicKey, with: pair.privateKey, of: nil) } catch {
            throw IssuerError(.unavailable, "cannot create a CA: \(error)")
        }
        return try CertificateAuthority(bundle: pem, keyPEM: pair.pem)
    }

    /// What a certificate may be used for.
    enum Purpose {
        case peer, signing, server

        fileprivate var usages: [ExtendedKeyUsage.Usage] {
            switch self {
            case .peer: [.serverAuth, .clientAuth]
            case .signing: [.codeSigning]
            case .server: [.serverAuth]
            }
        }
    }

    /// Signs a leaf certificate, which expires no later than the CA. Returns it in PEM.
    func issue(
        _ purpose: Purpose, uri: String, to publicKey: Certificate.PublicKey, now: Int64, seconds: Int64
    ) throws(IssuerError) -> String {
        guard now < notAfter else { throw IssuerError(.unavailable, "the CA certificate has expired") }
        let template: CertificateTemplate = CertificateTemplate(
            role: .leaf(purpose.usages, identifiesKey: false), commonName: String(uri.split(separator: "/").last ?? ""),
            names: [.uniformResourceIdentifier(uri)], notBefore: now - IssuerProtocol.backdateSeconds,
            notAfter: min(now + seconds, notAfter))
        do { return try sign(template, for: publicKey) } catch {
            throw IssuerError(.unavailable, "cannot sign a certificate: \(error)")
        }
    }

    /// Signs a certificate with any content and validity. Returns it in PEM.
    func sign(_ template: CertificateTemplate, for publicKey: Certificate.PublicKey) throws -> String {
        try template.sign(publicKey, with: key, of: certificate)
    }
}

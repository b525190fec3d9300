import FoundationEssentials
import PeerNetwork
import SwiftASN1
import X509

/// The cluster's CA. Times are seconds since 1970.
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
        let key: Certificate.PrivateKey = pair.privateKey
        let pem: String
        do {
            let name: DistinguishedName = try DistinguishedName { CommonName("chunkd CA") }
            let extensions: Certificate.Extensions = try Certificate.Extensions {
                Critical(BasicConstraints.isCertificateAuthority(maxPathLength: 0))
                Critical(KeyUsage(keyCertSign: true, cRLSign: true))
                SubjectKeyIdentifier(hash: key.publicKey)
                SubjectAlternativeNames([.uniformResourceIdentifier("spiffe://\(domain)")])
            }
            pem = try Certificate(
                version: .v3, serialNumber: Certificate.SerialNumber(), publicKey: key.publicKey,
                notValidBefore: date(now - IssuerProtocol.backdateSeconds), notValidAfter: date(now + lifetimeSeconds),
                issuer: name, subject: name, extensions: extensions, issuerPrivateKey: key
            ).serializeAsPEM().pemString
        } catch { throw IssuerError(.unavailable, "cannot create a CA: \(error)") }
        return try CertificateAuthority(bundle: pem + "\n", keyPEM: pair.pem)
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
        do {
            let subject: DistinguishedName = try DistinguishedName {
                CommonName(String(uri.split(separator: "/").last ?? ""))
            }
            let usage: ExtendedKeyUsage = try ExtendedKeyUsage(purpose.usages)
            let signer: SubjectKeyIdentifier? = try certificate.extensions.subjectKeyIdentifier
            var extensions: Certificate.Extensions = try Certificate.Extensions {
                Critical(BasicConstraints.notCertificateAuthority)
                Critical(KeyUsage(digitalSignature: true))
                usage
                SubjectAlternativeNames([.uniformResourceIdentifier(uri)])
            }
            if let signer {
                try extensions.append(
                    Certificate.Extension(AuthorityKeyIdentifier(keyIdentifier: signer.keyIdentifier), critical: false))
            }
            return try Certificate(
                version: .v3, serialNumber: Certificate.SerialNumber(), publicKey: publicKey,
                notValidBefore: Self.date(now - IssuerProtocol.backdateSeconds),
                notValidAfter: Self.date(min(now + seconds, notAfter)), issuer: certificate.subject, subject: subject,
                extensions: extensions, issuerPrivateKey: key
            ).serializeAsPEM().pemString + "\n"
        } catch { throw IssuerError(.unavailable, "cannot sign a certificate: \(error)") }
    }

    private static func date(_ seconds: Int64) -> Date { Date(timeIntervalSince1970: Double(seconds)) }
}

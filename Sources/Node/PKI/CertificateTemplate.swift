import FoundationEssentials
import SwiftASN1
import X509

/// The content of a certificate before it is signed (RFC 5280 section 4.1).
struct CertificateTemplate {
    enum Role {
        case authority(maxPathLength: Int)
        /// `identifiesKey` adds a subject key identifier, which is optional for a leaf.
        case leaf([ExtendedKeyUsage.Usage], identifiesKey: Bool)
    }

    let role: Role
    let commonName: String
    let names: [GeneralName]
    /// Seconds since 1970.
    let notBefore: Int64
    let notAfter: Int64

    /// A certificate for `publicKey` in PEM, signed with the key of `issuer`. Without an issuer it is self-signed.
    func sign(
        _ publicKey: Certificate.PublicKey, with key: Certificate.PrivateKey, of issuer: Certificate?
    ) throws -> String {
        let subject: DistinguishedName = try DistinguishedName { CommonName(commonName) }
        let signer: SubjectKeyIdentifier? = try issuer?.extensions.subjectKeyIdentifier
        let extensions: Certificate.Extensions = try Certificate.Extensions {
            switch role {
            case .authority(let maxPathLength):
                Critical(BasicConstraints.isCertificateAuthority(maxPathLength: maxPathLength))
                Critical(KeyUsage(keyCertSign: true, cRLSign: true))
                SubjectKeyIdentifier(hash: publicKey)
            case .leaf(let usages, let identifiesKey):
                Critical(BasicConstraints.notCertificateAuthority)
                Critical(KeyUsage(digitalSignature: true))
                if identifiesKey { SubjectKeyIdentifier(hash: publicKey) }
                if !usages.isEmpty { try ExtendedKeyUsage(usages) }
            }
            if !names.isEmpty { SubjectAlternativeNames(names) }
            if let signer { AuthorityKeyIdentifier(keyIdentifier: signer.keyIdentifier) }
        }
        return try Certificate(
            version: .v3, serialNumber: Certificate.SerialNumber(), publicKey: publicKey,
            notValidBefore: Date(timeIntervalSince1970: Double(notBefore)),
            notValidAfter: Date(timeIntervalSince1970: Double(notAfter)), issuer: issuer?.subject ?? subject,
            subject: subject, extensions: extensions, issuerPrivateKey: key
        ).serializeAsPEM().pemString + "\n"
    }
}

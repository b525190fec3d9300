import Crypto
import SwiftASN1
import X509

/// A new P-256 key, and the certificate signing request (RFC 2986) that proves its possession.
struct KeyPair: Sendable {
    private let key: P256.Signing.PrivateKey = P256.Signing.PrivateKey()

    var privateKey: Certificate.PrivateKey { Certificate.PrivateKey(key) }

    /// The private key in PKCS #8.
    var pem: String { key.pemRepresentation + "\n" }

    /// The request in PEM. It names nobody, because the issuer takes names only from the token.
    func signingRequest() throws(IssuerError) -> String {
        do {
            return try CertificateSigningRequest(
                version: .v1, subject: DistinguishedName(), privateKey: privateKey,
                attributes: CertificateSigningRequest.Attributes(), signatureAlgorithm: .ecdsaWithSHA256
            ).serializeAsPEM().pemString + "\n"
        } catch { throw IssuerError(.malformed, "cannot create a certificate signing request: \(error)") }
    }

    /// The key of a signing request, after verifying the request's signature.
    static func publicKey(inRequest pem: [UInt8]) throws(IssuerError) -> Certificate.PublicKey {
        guard pem.count <= IssuerProtocol.maxRequestBytes,
            let request: CertificateSigningRequest = try? CertificateSigningRequest(
                pemEncoded: String(decoding: pem, as: UTF8.self))
        else { throw IssuerError(.malformed, "the body is not a certificate signing request in PEM") }
        guard P256.Signing.PublicKey(request.publicKey) != nil else {
            throw IssuerError(.malformed, "the key of the signing request is not a P-256 key")
        }
        guard request.publicKey.isValidSignature(request.signature, for: request) else {
            throw IssuerError(.malformed, "the signature of the signing request is invalid")
        }
        return request.publicKey
    }
}

import COpenSSL
import ChunkCore

extension LayerAttestation {
    /// Distinguishes the attestation's signer from others: its name, `#`, and a hash of its authority's key identifier.
    /// Two clusters may give their indexers the same name, and a renewed certificate keeps the ID. Like
    /// `claimedSigner`, it is no reason to trust the attestation. Nil when the signature is wrong.
    package var signerID: String? {
        guard let name = claimedSigner else { return nil }
        return name + "#" + SHA256.hash(authorityKeyID ?? certificate).hex.prefix(32)
    }

    /// RFC 5280, section 4.2.1.1. Nil when the certificate lacks the extension.
    private var authorityKeyID: [UInt8]? {
        certificate.withUnsafeBufferPointer { der -> [UInt8]? in
            var cursor: UnsafePointer<UInt8>? = der.baseAddress
            guard let parsed = d2i_X509(nil, &cursor, der.count) else { return nil }
            defer { X509_free(parsed) }
            guard let id = X509_get0_authority_key_id(parsed) else { return nil }
            return Array(UnsafeBufferPointer(start: ASN1_STRING_get0_data(id), count: Int(ASN1_STRING_length(id))))
        }
    }
}

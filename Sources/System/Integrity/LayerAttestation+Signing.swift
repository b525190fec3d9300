import COpenSSL
import ChunkCore

/// The authorities whose indexers may attest layers.
package struct AttestationAuthorities: Sendable {
    private let pem: [UInt8]
    private let distrusted: DistrustedKeys
    package let count: Int
    /// Why the file cannot be used, and no indexer is trusted. Nil for an empty one, which is how an operator trusts no indexer.
    package let problem: String?

    /// Certificates in PEM, and the lines of `DistrustedKeys`.
    package init(pem: [UInt8]) {
        let file = PEMFile(pem)
        self.pem = pem
        distrusted = DistrustedKeys(pem: pem)
        let readable = Self.readableCertificates(in: pem)
        let damage = readable < file.certificates.count ? "certificate \(readable + 1) is damaged" : nil
        let isMissing = readable == 0 && file.bytes.contains { $0 > 32 }
        problem = distrusted.problem ?? file.problem ?? damage ?? (isMissing ? "it has no PEM certificate" : nil)
        count = problem == nil ? readable : 0
    }

    /// The number of certificates before the first that OpenSSL cannot decode.
    private static func readableCertificates(in pem: [UInt8]) -> Int {
        defer { ERR_clear_error() }
        return pem.withUnsafeBytes { bytes in
            guard let text = BIO_new_mem_buf(bytes.baseAddress, Int32(clamping: bytes.count)) else { return 0 }
            defer { BIO_free(text) }
            var count = 0
            // Without a callback, OpenSSL would prompt for the password of an encrypted block.
            while let certificate = PEM_read_bio_X509(text, nil, { _, _, _, _ in -1 }, nil) {
                X509_free(certificate)
                count += 1
            }
            return count
        }
    }

    /// The part of an indexer's identity behind the trust domain. Certificates of nodes do not have it, so no node can
    /// vouch.
    private static let role = "/chunkd/indexer/"
    private static let maxName = 2048

    /// The identity of the indexer that signed an attestation; nil when the signature is wrong, its key is distrusted, or its
    /// signer is no indexer of these authorities.
    package func signer(of attestation: LayerAttestation) -> String? {
        let statement = attestation.statement
        var name = [CChar](repeating: 0, count: Self.maxName)
        let isGood = chunkd_check_signature(
            pem, pem.count, attestation.certificate, attestation.certificate.count, statement, statement.count,
            attestation.signature, attestation.signature.count, &name, name.count)
        guard isGood == 1, problem == nil, !distrusted.excludes(attestation.keyID) else { return nil }
        let uri = String(decoding: name.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
        guard uri.hasPrefix("spiffe://"), let slash = uri.dropFirst(9).firstIndex(of: "/"),
            uri[slash...].hasPrefix(Self.role), !uri[slash...].dropFirst(Self.role.count).isEmpty
        else { return nil }
        return uri
    }
}

extension LayerAttestation {
    private static let maxCertificate = 8 << 10

    /// The first certificate of a PEM text and its intermediates, in DER; nil when there is none, or they are too long.
    package static func certificate(inPEM pem: [UInt8]) -> [UInt8]? {
        var der = [UInt8](repeating: 0, count: maxCertificate)
        let count = chunkd_chain(pem, pem.count, &der, der.count)
        return count > 0 ? Array(der[..<count]) : nil
    }

    /// The indexer that has signed the attestation; nil when the signature is wrong. Any authority may have issued its
    /// certificate, so this is a name to show, and no reason to believe the attestation: `AttestationAuthorities` has
    /// that.
    package var claimedSigner: String? {
        // PEM has at most 64 characters per line, which are 48 bytes.
        var pem = Array("-----BEGIN CERTIFICATE-----\n".utf8)
        for start in stride(from: 0, to: certificate.count, by: 48) {
            let part = Array(certificate[start..<min(start + 48, certificate.count)])
            var line = [UInt8](repeating: 0, count: 65)
            let count = EVP_EncodeBlock(&line, part, Int32(part.count))
            pem += line[..<Int(count)] + [UInt8(ascii: "\n")]
        }
        return AttestationAuthorities(pem: pem + Array("-----END CERTIFICATE-----\n".utf8)).signer(of: self)
    }

    /// The attestation with a signature by a PEM key; nil when the key cannot sign.
    package func signed(by certificate: [UInt8], key pem: [UInt8]) -> LayerAttestation? {
        let statement = statement
        var signature = [UInt8](repeating: 0, count: 1024)
        let count = chunkd_sign(pem, pem.count, statement, statement.count, &signature, signature.count)
        guard count > 0 else { return nil }
        return LayerAttestation(
            diffID: diffID, headers: headers, index: index, certificate: certificate,
            signature: Array(signature[..<count]))
    }
}

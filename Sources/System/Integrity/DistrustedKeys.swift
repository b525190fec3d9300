import COpenSSL
import ChunkModel

/// The signing keys that the file of indexer CAs excludes, with lines `distrust sha256:HEX` outside its certificates.
package struct DistrustedKeys: Sendable {
    /// Nil if the list cannot be known. It then excludes every key.
    package let keys: Set<Digest>?

    package static let unknown = DistrustedKeys(keys: nil)
    package static let malformedLine = "a line that begins with distrust is not `distrust sha256:HEX`"

    private init(keys: Set<Digest>?) { self.keys = keys }

    /// A mistyped line makes the list unknown, so that the key that it meant does not stay trusted.
    package init(pem: [UInt8]) {
        let lines = TextFile(pem).lines.map(\.words).filter { $0[0].lowercased().hasPrefix("distrust") }
        let found = lines.compactMap { $0.count == 2 && $0[0] == "distrust" ? Digest($0[1]) : nil }
        keys = found.count == lines.count ? Set(found) : nil
    }

    /// - Parameter key: a `LayerVoucher.keyID`. Nil stands for a key that is not known, and may be any of the list.
    package func excludes(_ key: Digest?) -> Bool {
        guard let keys else { return true }
        return key.map(keys.contains) ?? !keys.isEmpty
    }
}

extension LayerVoucher {
    /// The SHA-256 of the certificate's SubjectPublicKeyInfo; nil if it is no certificate. A hash of the whole
    /// certificate would not do: anyone can turn the CA's ECDSA signature into another valid one.
    package var keyID: Digest? {
        defer { ERR_clear_error() }
        return certificate.withUnsafeBufferPointer { der -> Digest? in
            var cursor = der.baseAddress
            guard !der.isEmpty, let parsed = d2i_X509(nil, &cursor, der.count) else { return nil }
            defer { X509_free(parsed) }
            var encoded: UnsafeMutablePointer<UInt8>?
            let count = i2d_X509_PUBKEY(X509_get_X509_PUBKEY(parsed), &encoded)
            defer { CRYPTO_free(encoded, nil, 0) }
            return count > 0 ? SHA256.hash(UnsafeRawBufferPointer(start: encoded, count: Int(count))) : nil
        }
    }
}

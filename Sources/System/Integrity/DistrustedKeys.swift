import COpenSSL
import ChunkCore

/// The signing keys that the file of indexer CAs excludes, with lines `distrust sha256:HEX` outside its certificates.
package struct DistrustedKeys: Sendable {
    /// Nil if the list cannot be known. It then excludes every key.
    package let keys: Set<Digest>?
    /// Names the line or the encoding that makes the list unknown.
    package let problem: String?

    package static let unknown = DistrustedKeys(keys: nil)

    private init(keys: Set<Digest>?, problem: String? = nil) {
        self.keys = keys
        self.problem = problem
    }

    /// A line that is mistyped or not UTF-8 makes the list unknown, so that the key that it meant does not stay trusted.
    package init(pem: [UInt8]) {
        do { self = Self(try TextFile(pem)) } catch { self = Self(keys: nil, problem: "\(error)") }
    }

    private init(_ file: TextFile) {
        func key(_ words: [String]) -> Digest? { words.count == 2 && words[0] == "distrust" ? Digest(words[1]) : nil }
        let lines = file.lines.map(\.words).filter { $0.contains(where: Self.concernsKey) }
        let mistyped = lines.first { key($0) == nil }?.joined(separator: " ")
        problem = mistyped.map { "the line \(String($0.prefix(100)).debugDescription) is not `distrust sha256:HEX`" }
        keys = mistyped == nil ? Set(lines.compactMap(key)) : nil
    }

    /// Whether a word is any part of a `distrust` line. Other text is allowed, since tools describe certificates in it.
    private static func concernsKey(_ word: String) -> Bool {
        let lowercase = word.utf8.map { (0x41...0x5A).contains($0) ? $0 | 0x20 : $0 }
        let start = lowercase.drop { !(0x61...0x7A).contains($0) }
        if start.starts(with: "distrust".utf8) || start.starts(with: "sha256:".utf8) && start.count > 7 { return true }
        // A serial number has at most 40 digits, and the Base64 of repeated bytes has few different ones.
        return lowercase.split { !(0x30...0x39).contains($0) && !(0x61...0x66).contains($0) }
            .contains { $0.count >= 48 && Set($0).count > 8 }
    }

    /// - Parameter key: a `LayerAttestation.keyID`. Nil stands for a key that is not known, and may be any of the list.
    package func excludes(_ key: Digest?) -> Bool {
        guard let keys else { return true }
        return key.map(keys.contains) ?? !keys.isEmpty
    }
}

extension LayerAttestation {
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

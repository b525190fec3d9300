import COpenSSL
import ChunkCore

/// Object ids of git, which are all that the Hugging Face Hub publishes for small files.
package enum GitObject {
    /// The SHA-1 id of a file's content, in hexadecimal. Nil if libcrypto's policy forbids SHA-1.
    package static func id(ofBlob bytes: [UInt8]) -> String? {
        guard let context = EVP_MD_CTX_new() else { return nil }
        defer { EVP_MD_CTX_free(context) }
        let header: [UInt8] = Array("blob \(bytes.count)\0".utf8)
        var id: [UInt8] = [UInt8](repeating: 0, count: 20)
        guard EVP_DigestInit_ex(context, EVP_sha1(), nil) == 1, EVP_DigestUpdate(context, header, header.count) == 1,
            EVP_DigestUpdate(context, bytes, bytes.count) == 1, EVP_DigestFinal_ex(context, &id, nil) == 1
        else { return nil }
        return Hex.text(id)
    }
}

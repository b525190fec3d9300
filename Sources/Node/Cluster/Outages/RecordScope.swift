import COpenSSL
import ChunkCore
import Integrity
import OCISpec
import RegistryClient

/// The records of one repository for one set of credentials: docs/internals/formats/store.md, "Registry records". A value.
///
/// Its secret names the records and seals them. So without the credentials, a member can neither find, read nor forge one.
package struct RecordScope: Sendable {
    private static let nonceSize = 12
    private static let tagSize = 16

    package let isAnonymous: Bool
    private let secret: Digest

    /// Any member can compute this one.
    package init(anonymousAt repository: Reference) {
        isAnonymous = true
        secret = SHA256.hash(Array("chunkd anonymous records 1\0\(repository.name)".utf8))
    }

    /// - Parameter login: from `stretch`.
    init(login: Digest, at repository: Reference) {
        isAnonymous = false
        secret = SHA256.hash(Array("chunkd private records 1\0".utf8) + login.rawBytes + Array(repository.name.utf8))
    }

    /// Makes a guess of the password expensive: scrypt with one of OWASP's settings, 16 MiB and about 0.2 s. It blocks.
    static func stretch(_ credential: RegistryCredential, salt: String) -> Digest? {
        let text = credential.secretText
        var key = [UInt8](repeating: 0, count: 32)
        let result = EVP_PBE_scrypt(text, text.utf8.count, salt, salt.utf8.count, 1 << 14, 8, 5, 0, &key, key.count)
        return result == 1 ? SHA256.hash(key) : nil
    }

    // MARK: - Subjects

    /// What the subjects of its answers begin with.
    var group: String { "!" + hash("group").hex }

    func subject(of reference: Reference) -> String { "\(group)/\(hash("answer \(reference.target)").hex)" }

    /// - Parameter reference: nil for the whole repository.
    func subject(ofRefusal reference: Reference?) -> String {
        "?" + hash("refusal \(reference.map { "\($0.target)" } ?? "")").hex
    }

    private func hash(_ purpose: String) -> Digest { SHA256.hash(Array("\(purpose)\0".utf8) + secret.rawBytes) }

    // MARK: - Sealing

    /// The time and the subject are authenticated too, so that a record cannot be renewed or moved.
    func seal(_ content: [UInt8], as subject: String, at time: UInt64) -> ManifestRecord? {
        let nonce = (0..<Self.nonceSize).map { _ in UInt8.random(in: 0...255) }
        var tag = [UInt8](repeating: 0, count: Self.tagSize)
        return gcm(content, encrypts: true, nonce: nonce, header: "\(time) \(subject)", tag: &tag)
            .map { ManifestRecord(time: time, subject: subject, body: nonce + tag + $0) }
    }

    /// Nil unless this scope has sealed the record as it is.
    func open(_ record: ManifestRecord) -> [UInt8]? {
        let (body, start) = (record.body, Self.nonceSize + Self.tagSize)
        guard body.count >= start else { return nil }
        var tag = Array(body[Self.nonceSize..<start])
        return gcm(
            Array(body[start...]), encrypts: false, nonce: Array(body[..<Self.nonceSize]),
            header: "\(record.time) \(record.subject)", tag: &tag)
    }

    private func gcm(_ input: [UInt8], encrypts: Bool, nonce: [UInt8], header: String, tag: inout [UInt8]) -> [UInt8]? {
        guard let context = EVP_CIPHER_CTX_new() else { return nil }
        defer { EVP_CIPHER_CTX_free(context) }
        var (output, length) = (input, Int32(0))
        guard EVP_CipherInit_ex(context, EVP_aes_256_gcm(), nil, hash("key").rawBytes, nonce, encrypts ? 1 : 0) == 1,
            EVP_CipherUpdate(context, nil, &length, header, Int32(header.utf8.count)) == 1,
            EVP_CipherUpdate(context, &output, &length, input, Int32(input.count)) == 1,
            encrypts || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_SET_TAG, Int32(tag.count), &tag) == 1,
            EVP_CipherFinal_ex(context, &output, &length) == 1,
            !encrypts || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_GET_TAG, Int32(tag.count), &tag) == 1
        else { return nil }
        return output
    }
}

extension RegistryCredential {
    /// Differs for any two credentials. Never log it.
    package var secretText: String {
        switch self {
        case .password(let username, let password): "p\0\(username)\0\(password)"
        case .identityToken(let token): "i\0\(token)"
        case .bearer(let token): "b\0\(token)"
        }
    }
}

import CTLS

extension Certificate {
    /// Throws unless a chain with this leaf works in both TLS libraries, and fits into a signed record.
    func checkUsable(intermediates: some Collection<Certificate>) throws(IdentityError) {
        guard let key = X509_get0_pubkey(pointer), Self.isSupported(key) else {
            throw IdentityError(
                .invalidCertificate,
                "the key is \(keyKind): expected P-256, P-384, P-521, Ed25519, or RSA of 2,048 to 8,192 bits")
        }
        let room: Int = RecordProof.maxContentBytes - Int(EVP_PKEY_get_size(key))
        let bytes: Int = intermediates.reduce(der.count) { $0 + $1.der.count }
        guard bytes <= room else {
            throw IdentityError(
                .chainTooLong,
                "the chain has \(bytes) bytes, limit \(room): move its upper certificates to the trust bundle")
        }
    }

    private static func isSupported(_ key: OpaquePointer) -> Bool {
        defer { ERR_clear_error() }
        switch EVP_PKEY_get_base_id(key) {
        case EVP_PKEY_ED25519: return true
        case EVP_PKEY_RSA: return (2048...8192).contains(EVP_PKEY_get_bits(key))
        case EVP_PKEY_EC:
            var name = [CChar](repeating: 0, count: 64)
            guard EVP_PKEY_get_group_name(key, &name, name.count, nil) == 1 else { return false }
            return [NID_X9_62_prime256v1, NID_secp384r1, NID_secp521r1].contains(OBJ_sn2nid(name))
        default: return false
        }
    }
}

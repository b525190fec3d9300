import PeerNetwork

/// Configuration files for the openssl tool (config(5), x509v3_config(5)). Every text in them was validated before, or
/// comes from a test.
enum OpenSSLConfiguration {
    static func authority(trustDomain: TrustDomain, directory: String) -> String {
        request(commonName: "chunkd development CA") + signing(directory) + """

            [extensions]
            basicConstraints = critical, CA:true, pathlen:1
            keyUsage = critical, keyCertSign, cRLSign
            subjectKeyIdentifier = hash
            subjectAltName = URI:spiffe://\(trustDomain)

            """
    }

    /// `names` as in `subjectAltName`: `URI:…`, `DNS:…`.
    static func node(commonName: String, names: [String], usages: [String], directory: String) -> String {
        let names = names.isEmpty ? "" : "subjectAltName = " + names.joined(separator: ", ") + "\n"
        let usage = usages.isEmpty ? "" : "extendedKeyUsage = " + usages.joined(separator: ", ") + "\n"
        return request(commonName: commonName) + signing(directory) + """

            [extensions]
            basicConstraints = critical, CA:false
            keyUsage = critical, digitalSignature
            subjectKeyIdentifier = hash
            authorityKeyIdentifier = keyid

            """ + usage + names
    }

    private static func request(commonName: String) -> String {
        """
        [req]
        prompt = no
        utf8 = yes
        distinguished_name = subject
        [subject]
        commonName = \(commonName)

        """
    }

    /// The section that `openssl ca` requires. Its database is thrown away.
    private static func signing(_ path: String) -> String {
        // These characters would start a variable, a comment or a quotation.
        let directory: String = path.map { ##"\$#"'`"##.contains($0) ? "\\\($0)" : String($0) }.joined()
        return """
            [ca]
            default_ca = authority
            [authority]
            database = \(directory)/index
            new_certs_dir = \(directory)
            rand_serial = yes
            default_md = sha256
            policy = policy
            unique_subject = no
            x509_extensions = extensions
            [policy]
            commonName = supplied

            """
    }
}

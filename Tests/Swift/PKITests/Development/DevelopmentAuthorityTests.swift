import ChunkCore
import LinuxSystem
import PKI
import PeerNetwork
import PeerTestSupport
import TestSupport
import Testing

/// The openssl tool is the independent reader, and it wrote the CA directories of release 0.1.0.
@Suite(.serialized, .timeLimit(.minutes(2))) struct DevelopmentAuthorityTests {
    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-development-ca") }

    @discardableResult
    func openssl(_ arguments: String...) throws -> String {
        try ProcessFixture.run(["openssl"] + arguments, directory: directory.path)
    }

    func create() throws -> DevelopmentAuthority {
        let domain = try #require(TrustDomain("test.chunkd"))
        return try DevelopmentAuthority.create(directory: directory.path, trustDomain: domain, validity: .days(10))
    }

    @Test(arguments: [["ec", "ec_paramgen_curve:P-256"], ["rsa", "rsa_keygen_bits:2048"]])
    func anAuthorityMadeByOpenSSLIssuesCertificates(key: [String]) throws {
        try openssl(
            "req", "-x509", "-config", "/dev/null", "-newkey", key[0], "-pkeyopt", key[1], "-nodes", "-days", "10",
            "-subj", "/CN=chunkd development CA", "-keyout", "ca.key", "-out", "ca.crt",
            "-addext", "basicConstraints = critical, CA:true, pathlen:1",
            "-addext", "keyUsage = critical, keyCertSign, cRLSign", "-addext", "subjectKeyIdentifier = hash",
            "-addext", "subjectAltName = URI:spiffe://test.chunkd")
        let authority = try DevelopmentAuthority(directory: directory.path)
        let files = try authority.issue(TestAuthority.name("a"), validity: .days(5))
        try openssl("verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", "ca.crt", "a.crt")
        try IdentityFiles(bundle: authority.bundle, certificate: files.certificate, key: files.key)
            .check(trustDomain: authority.trustDomain)
    }

    /// Helm's `genCA` makes such a CA.
    @Test func anAuthorityWithoutATrustDomainNeedsAStatedOne() throws {
        try openssl(
            "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt")
        #expect(throws: PKIError.self) { try DevelopmentAuthority(directory: directory.path) }
        let domain = try #require(TrustDomain("stated.chunkd"))
        let authority = try DevelopmentAuthority(directory: directory.path, trustDomain: domain)
        let files = try authority.issue(TestAuthority.name("a"), validity: .days(5))
        try IdentityFiles(bundle: authority.bundle, certificate: files.certificate, key: files.key)
            .check(trustDomain: domain)
    }

    @Test func aStatedTrustDomainMustMatchThatOfTheAuthority() throws {
        _ = try create()
        #expect(throws: PKIError.self) {
            try DevelopmentAuthority(directory: directory.path, trustDomain: TrustDomain("other.chunkd"))
        }
    }

    @Test func certificatesHaveTheirExtensions() throws {
        let authority = try create()
        _ = try authority.issue(TestAuthority.name("a"), validity: .days(20))
        _ = try authority.issue(indexer: TestAuthority.name("b"), validity: .days(5))
        let common = ["prime256v1", "ecdsa-with-SHA256", "Basic Constraints: critical", "Subject Key Identifier"]
        let leaf = ["CA:FALSE", "Key Usage: critical", "Digital Signature\n", "Authority Key Identifier"]
        let expected = [
            "ca.crt": ["CA:TRUE, pathlen:1", "Certificate Sign, CRL Sign\n", "URI:spiffe://test.chunkd\n"],
            "a.crt": leaf + [
                "TLS Web Server Authentication, TLS Web Client Authentication\n",
                "URI:spiffe://test.chunkd/chunkd/node/a, DNS:a\n",
            ],
            "b.crt": leaf + [" Code Signing\n", "URI:spiffe://test.chunkd/chunkd/indexer/b\n"],
        ]
        for (file, parts) in expected {
            let text = try openssl("x509", "-in", file, "-noout", "-text")
            for part in common + parts { #expect(text.contains(part), "\(file) lacks \(part)") }
        }
        // The requested validity holds even beyond that of the CA.
        try openssl("x509", "-in", "a.crt", "-noout", "-checkend", "\(19 * 86_400)")
    }

    @Test func aKeyOfAnotherAuthoritySignsNothing() throws {
        let authority = try create()
        let name = try TestAuthority.name("a")
        try openssl("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", "ca.key")
        let error = #expect(throws: PKIError.self) { try authority.issue(name, validity: .days(5)) }
        #expect(error?.reason == "tool")
        #expect(try Directory.names(directory.path) == ["ca.crt", "ca.key"])
    }
}

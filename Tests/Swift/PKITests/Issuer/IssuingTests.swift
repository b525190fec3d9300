import PeerNetwork
import TestSupport
import Testing

@testable import PKI

/// Keys and requests that the openssl tool makes, as an operator would.
@Suite(.serialized, .timeLimit(.minutes(2))) struct IssuingTests {
    private let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-issuing") }

    @discardableResult
    private func openssl(_ arguments: String) throws -> String {
        try ProcessFixture.run(
            ["openssl"] + arguments.split(separator: " ").map(String.init), directory: directory.path)
    }

    private func text(_ name: String) -> String { TemporaryDirectory.text(of: "\(directory.path)/\(name)") }

    private func authority(key command: String) throws -> CertificateAuthority {
        try openssl(command)
        try openssl("req -x509 -key ca.key -days 1 -subj /O=Corp/CN=Root -out ca.crt")
        return try CertificateAuthority(bundle: text("ca.crt"), keyPEM: text("ca.key"))
    }

    @Test(arguments: [
        ("ecparam -genkey -name prime256v1 -out ca.key", "ecdsa-with-SHA256"),
        ("ecparam -genkey -name secp384r1 -out ca.key", "ecdsa-with-SHA384"),
        ("ecparam -genkey -name secp521r1 -out ca.key", "ecdsa-with-SHA512"),
        ("genpkey -algorithm ed25519 -out ca.key", "Signature Algorithm: ED25519"),
        ("genrsa -traditional -out ca.key 2048", "sha256WithRSAEncryption"),
    ])
    func eachKindOfKeySignsWithItsAlgorithm(key: String, algorithm: String) throws {
        let authority: CertificateAuthority = try authority(key: key)
        let (uri, now) = ("spiffe://test.chunkd/a,DNS:b", authority.notAfter - 86_400)
        let serials: [String] = try (0..<2).map { _ in
            try directory.write(
                "a.crt", authority.issue(.peer, uri: uri, to: KeyPair().publicKey, now: now, seconds: 3600))
            return try openssl("x509 -in a.crt -noout -serial")
        }
        #expect(serials[0] != serials[1] && serials[0].count == "serial=\n".count + 40)
        try openssl("verify -purpose sslclient -CAfile ca.crt a.crt")
        let dump: String = try openssl("x509 -in a.crt -noout -text")
        #expect(dump.contains(algorithm) && dump.contains("URI:\(uri)\n"))
    }

    @Test(arguments: [
        "genrsa -out ca.key 1024", "ecparam -genkey -name secp256k1 -out ca.key",
        "genpkey -algorithm ed448 -out ca.key",
    ])
    func otherKeysAreRefused(key: String) {
        let error = #expect(throws: IssuerError.self) { try authority(key: key) }
        #expect(error?.message.hasPrefix("ca.key is not") == true)
    }

    @Test(arguments: [
        ["prime256v1", "", "-sha256", ""], ["prime256v1", "", "-sha512", ""], ["prime256v1", "", "-sha1", "signature"],
        ["secp384r1", "", "-sha256", "P-256"], ["prime256v1", "-param_enc explicit", "-sha256", "P-256"],
        ["prime256v1", "-conv_form compressed", "-sha256", "P-256"],
    ])
    func aRequestNeedsAPlainP256KeyAndAStrongDigest(_ words: [String]) throws {
        let (curve, encoding, digest, refusal) = (words[0], words[1], words[2], words[3])
        try openssl("ecparam -genkey -name \(curve) -out plain.key")
        try openssl("ec -in plain.key \(encoding) -out a.key")
        try openssl("req -new -key a.key \(digest) -subj /CN=ignored -out a.csr")
        do throws(IssuerError) {
            _ = try KeyPair.publicKey(inRequest: Array(text("a.csr").utf8))
            #expect(refusal.isEmpty)
        } catch { #expect(error.code == .malformed && !refusal.isEmpty && error.message.contains(refusal)) }
    }

    @Test func aRequestOverTheLimitIsNotParsed() throws {
        let request: [UInt8] = Array(try KeyPair().signingRequest().utf8)
        let padded: [UInt8] = request + Array(repeating: 10, count: IssuerProtocol.maxRequestBytes - request.count)
        _ = try KeyPair.publicKey(inRequest: padded)
        #expect(throws: IssuerError.self) { try KeyPair.publicKey(inRequest: padded + [10]) }
    }
}

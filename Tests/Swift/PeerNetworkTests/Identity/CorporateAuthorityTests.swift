import ChunkCore
import Glibc
import Gossip
import HTTPTransfer
import Integrity
import PeerTestSupport
import TestSupport
import Testing

@testable import PeerNetwork

/// Makes certificates with the openssl tool, as NAME.crt and NAME.key.
private struct OpenSSL {
    static let p256 = "ec -pkeyopt ec_paramgen_curve:P-256"

    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-openssl") }

    func path(_ name: String) -> String { "\(directory.path)/\(name)" }

    /// An authority, unless it has a `role`. A name that ends in `+` renews the one without it.
    func make(
        _ name: String, key: String = p256, issuer: String? = nil, role: String? = nil, days: Int = 9, padding: Int = 1
    ) async throws {
        let subject = name.filter { $0 != "+" }
        let extensions =
            role.map { "subjectAltName=URI:spiffe://test/chunkd/\($0)/\(name)\nextendedKeyUsage=serverAuth,clientAuth" }
            ?? "basicConstraints=critical,CA:true"
        try directory.write("\(name).ext", "\(extensions)\nnsComment=\(String(repeating: "x", count: padding))\n")
        let newKey = name == subject ? "-newkey \(key) -nodes -keyout \(name).key" : "-new -key \(subject).key"
        let signer = issuer.map { "-CA \($0).crt -CAkey \($0).key" } ?? "-key \(subject).key"
        let script = """
            cd \(directory.path) && openssl req \(newKey) -subj /CN=\(subject) -out request &&
            openssl x509 -req -in request \(signer) -days \(days) -extfile \(name).ext -out \(name).crt
            """
        _ = try await blocking { try Command.run("sh", "-c", script) }
    }

    func files(_ chain: [String], bundle: [String]) throws -> IdentityFiles {
        func join(_ names: [String]) throws -> String {
            let text = names.map { TemporaryDirectory.text(of: path("\($0).crt")) }.joined()
            return try directory.write(names.joined(separator: "-") + ".pem", text)
        }
        return IdentityFiles(bundle: try join(bundle), certificate: try join(chain), key: path("\(chain[0]).key"))
    }

    /// What `pki inspect` finds, and the store of an agent that starts with the files.
    func load(_ files: IdentityFiles) throws -> (problems: [String], store: IdentityStore) {
        (
            try CertificateReport.read(files.certificate, bundle: files.bundle)[0].problems,
            IdentityStore(files: files, trustDomain: try #require(TrustDomain("test")))
        )
    }
}

@Suite("Certificates of other authorities", .timeLimit(.minutes(3))) struct CorporateAuthorityTests {
    /// Both ends have the same kind of identity, so one call uses it as a client's and as a server's.
    private func check(_ openssl: OpenSSL, _ files: IdentityFiles) async throws {
        let (problems, store) = try openssl.load(files)
        #expect(problems == [])
        let name = try store.require().name
        let (server, client) = (try await TestServer(store), PeerHTTP(store: store))
        let result = try? await client.perform(
            PeerHTTP.Call.patient("/v1/x"), to: server.endpoint, try client.begin(), sink: .collecting(limit: 99))
        #expect(result?.head.status == 200)
        await client.shutDown()
        await server.stop()

        let text = { String(repeating: "x", count: $0) }
        let record = try #require(
            NodeRecord(
                name: name, boot: 1 << 49, incarnation: 1 << 49, address: text(64), zone: text(63), version: text(32),
                commit: text(32)))
        let body = SignedRecord.body(of: record)
        let sent = SignedRecord(body: body, signature: try RecordSigner(store).sign(body), certificate: [])
        let received = try #require(SignedRecord(bytes: sent.bytes))
        #expect(received.record != nil)
        #expect(try RecordVerifier(store).verify(received.body, proof: received.signature) == name)
    }

    @Test(
        arguments: ["P-256", "P-384", "P-521"].map { "ec -pkeyopt ec_paramgen_curve:\($0)" } + ["ed25519", "rsa:2048"])
    func aKeyWorksEverywhere(_ key: String) async throws {
        let openssl = try OpenSSL()
        try await openssl.make("root", key: key)
        try await openssl.make("a", key: key, issuer: "root", role: "node")
        try await check(openssl, try openssl.files(["a"], bundle: ["root"]))

        try await openssl.make("b", key: key, issuer: "root", role: "indexer")
        #expect(try signer(openssl, ["b"], root: "root") == "spiffe://test/chunkd/indexer/b")
    }

    /// The indexer that chunkgate and `chunkctl` find in an attestation which was signed with this chain.
    private func signer(_ openssl: OpenSSL, _ chain: [String], root: String) throws -> String? {
        let files = try openssl.files(chain, bundle: [root])
        guard let certificate = LayerAttestation.certificate(inPEM: TestAuthority.read(files.certificate)) else {
            return nil
        }
        let signed = LayerAttestation(diffID: SHA256.hash([1]), headers: SHA256.hash([2]), index: nil)
            .signed(by: certificate, key: TestAuthority.read(files.key))
        let attestation = try #require(LayerAttestation(decoding: signed?.encoded() ?? []))
        #expect(attestation.claimedSigner != nil && attestation.keyID != nil)
        return AttestationAuthorities(pem: TestAuthority.read(files.bundle)).signer(of: attestation)
    }

    @Test(arguments: [
        "ec -pkeyopt ec_paramgen_curve:P-224", "ec -pkeyopt ec_paramgen_curve:secp256k1", "ed448", "rsa-pss",
    ])
    func anotherKeyIsRefusedWithTheCause(_ key: String) async throws {
        let openssl = try OpenSSL()
        try await openssl.make("root")
        try await openssl.make("a", key: key, issuer: "root", role: "node")
        let (problems, store) = try openssl.load(try openssl.files(["a"], bundle: ["root"]))
        #expect(store.current == nil && store.failure?.message.contains("expected P-256") == true)
        #expect(problems.contains { $0.contains("expected P-256") })
    }

    /// The padding makes a certificate about as large as one of RSA-4096 with the usual extensions, or larger.
    @Test(arguments: [(1, 1, true), (4, 1200, true), (4, 1700, false)])
    func aChainWorksOrIsRefusedWhenItIsLoaded(intermediates: Int, padding: Int, works: Bool) async throws {
        let openssl = try OpenSSL()
        try await openssl.make("ca0")
        for level in 1...intermediates {
            try await openssl.make("ca\(level)", issuer: "ca\(level - 1)", padding: padding)
        }
        try await openssl.make("a", issuer: "ca\(intermediates)", role: "node")
        let files = try openssl.files(["a"] + (1...intermediates).reversed().map { "ca\($0)" }, bundle: ["ca0"])
        try await openssl.make("b", issuer: "ca\(intermediates)", role: "indexer")
        let chain = ["b"] + (0...intermediates).reversed().map { "ca\($0)" }
        #expect((try signer(openssl, chain, root: "ca0") != nil) == works)
        #expect(try signer(openssl, ["b"], root: "ca0") == nil)
        if works { return try await check(openssl, files) }
        let (problems, store) = try openssl.load(files)
        #expect(store.failure?.reason == .chainTooLong && problems.count == 1)
    }

    /// The old authority has expired, or will before the leaf does.
    @Test(arguments: [-1, 1], [false, true])
    func aRenewedAuthorityWinsInAnyOrder(days: Int, isOldFirst: Bool) async throws {
        let openssl = try OpenSSL()
        for (name, issuer) in [("root", nil), ("below", "root")] {
            try await openssl.make(name, issuer: issuer, days: days)
            try await openssl.make(name + "+", issuer: issuer)
        }
        try await openssl.make("a", issuer: "below", role: "node", days: 5)
        func both(_ name: String) -> [String] { isOldFirst ? [name, name + "+"] : [name + "+", name] }
        for files in [
            try openssl.files(["a"] + both("below"), bundle: both("root")),
            try openssl.files(["a", "below+"], bundle: ["below"] + both("root")),
        ] {
            try await check(openssl, files)
            #expect(try openssl.load(files).store.require().notAfter > Int64(time(nil)) + 4 * 86_400)
        }
    }
}

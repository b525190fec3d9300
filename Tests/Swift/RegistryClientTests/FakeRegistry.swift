import ChunkCore
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// A registry that serves one manifest and one blob under every path, to the passwords that a test allows. It logs each
/// request as `REQUEST <target> password=<password> header=<X-Test> client=<certificate or not>`.
final class FakeRegistry: Sendable {
    static let manifest: String =
        #"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","layers":[],"config":"#
        + #"{"mediaType":"application/vnd.oci.image.config.v1+json","size":1,"digest":"\#(SHA256.hash([0]))"}}"#
    static let digest: Digest = SHA256.hash(Array(manifest.utf8))

    let directory: TemporaryDirectory
    private let server: PythonServer

    var host: String { server.host }
    var requests: [String] { server.log.split(separator: "\n").filter { $0.hasPrefix("REQUEST") }.map(String.init) }

    /// `passwords` are those of the user `u`; `none` allows anonymous requests, and `manifests` only for those.
    init(accepting passwords: String..., tls: TestPKI? = nil) throws {
        directory = try TemporaryDirectory()
        try directory.write("manifest", Self.manifest)
        let files: [String] = tls.map { [$0.certificateFile, $0.keyFile, $0.caFile] } ?? []
        server = try PythonServer.start(module: "login_registry", arguments: [directory.path] + files)
        try accept(passwords)
    }

    /// Other passwords get `status`. With a `realm` the registry asks for bearer tokens, which it also issues.
    func accept(_ passwords: [String], otherwise status: Int = 401, realm: String = "-") throws {
        try directory.write("rules", (["\(status)", realm] + passwords).joined(separator: " "))
    }

    func count(_ text: String) -> Int { requests.count { $0.contains(text) } }
    func stop() { server.stop() }
}

extension RegistryClient {
    /// Runs `body` with a client that does not retry, and shuts the client down.
    static func with(_ configuration: RegistryConfiguration, _ body: (RegistryClient) async throws -> Void) async throws
    {
        var configuration: RegistryConfiguration = configuration
        configuration.retry = RetryPolicy(maxAttempts: 1, circuitThreshold: 1000)
        let client: RegistryClient = RegistryClient(configuration: configuration)
        do { try await body(client) } catch {
            await client.shutDown()
            throw error
        }
        await client.shutDown()
    }

    /// Reads the blob of a `FakeRegistry`. Returns the error, or nil for success.
    func readError(_ name: String) async throws -> RegistryError? {
        let reference: Reference = try Reference(name)
        do throws(RegistryError) {
            _ = try await blobRange(FakeRegistry.digest, of: reference, range: 0..<4) { _ in .continue }
            return nil
        } catch { return error }
    }
}

extension RegistryCredential {
    static func user(_ password: String) -> RegistryCredential { .password(username: "u", password: password) }
}

/// Calls `body` with random edits of a valid document. The seed is printed first.
func forEachMutation(of text: String, count: Int = 3000, _ body: ([UInt8]) throws -> Void) rethrows {
    let seed: UInt64 = SeededGenerator.seedOfThisRun(environment: Environment.all)
    print("CHUNKD_TEST_SEED=\(seed)")
    var random: SeededGenerator = SeededGenerator(seed: seed)
    let syntax: [UInt8] = Array("[]{}\"'\\=.,:#&*!?|-<\n\t 0é".utf8)
    for _ in 0..<count {
        var bytes: [UInt8] = Array(text.utf8)
        for _ in 0..<Int.random(in: 1...3, using: &random) {
            let index: Int = Int.random(in: 0..<bytes.count, using: &random)
            switch Int.random(in: 0..<4, using: &random) {
            case 0: bytes[index] = UInt8.random(in: 0...255, using: &random)
            case 1: bytes.remove(at: index)
            case 2: bytes[index] = syntax[Int.random(in: 0..<syntax.count, using: &random)]
            default: bytes.insert(syntax[Int.random(in: 0..<syntax.count, using: &random)], at: index)
            }
        }
        try body(bytes)
    }
}

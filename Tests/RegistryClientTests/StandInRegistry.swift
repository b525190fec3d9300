import ChunkModel
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// A registry that serves one manifest and one blob under every path, to the passwords that a test allows. It logs each
/// request as `REQUEST <target> password=<password> header=<X-Test> client=<certificate or not>`.
final class StandInRegistry: Sendable {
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
        server = try PythonServer.start(Self.script, arguments: [directory.path] + files)
        try accept(passwords)
    }

    /// Other passwords get `status`. With a `realm` the registry asks for bearer tokens, which it also issues.
    func accept(_ passwords: [String], otherwise status: Int = 401, realm: String = "-") throws {
        try directory.write("rules", (["\(status)", realm] + passwords).joined(separator: " "))
    }

    func count(_ text: String) -> Int { requests.count { $0.contains(text) } }
    func stop() { server.stop() }

    private static let script: String = """
        import base64, http.server, json, ssl, sys
        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            def log_message(self, *a): pass
            def send(self, status, headers={}, body=b""):
                self.send_response(status)
                for k, v in headers.items(): self.send_header(k, v)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                if self.command != "HEAD": self.wfile.write(body)
            def do_HEAD(self): self.do_GET()
            def do_GET(self):
                status, realm, *accepted = open(sys.argv[2] + "/rules").read().split()
                scheme, value = self.headers.get("Authorization", "Bearer none").split()
                password = base64.b64decode(value).decode().split(":")[1] if scheme == "Basic" else value
                client = len(sys.argv) > 3 and bool(self.connection.getpeercert())
                sys.stdout.write("REQUEST %s password=%s header=%s client=%s\\n"
                                 % (self.path, password, self.headers.get("X-Test"), client))
                if self.path.startswith("/token"):
                    if password != "none" and password not in accepted: return self.send(401)
                    return self.send(200, {}, json.dumps({"token": password}).encode())
                if password not in accepted and not ("manifests" in accepted and "/manifests/" in self.path):
                    if password != "none" and status != "401": return self.send(int(status))
                    challenge = 'Basic realm="test"' if realm == "-" else 'Bearer realm="%s"' % realm
                    return self.send(401, {"WWW-Authenticate": challenge})
                if "/manifests/" in self.path:
                    kind = {"Content-Type": "application/vnd.oci.image.manifest.v1+json"}
                    return self.send(200, kind, open(sys.argv[2] + "/manifest", "rb").read())
                if self.headers["Range"] == "bytes=0-0": return self.send(206, {"Content-Range": "bytes 0-0/4"}, b"g")
                self.send(206, {"Content-Range": "bytes 0-3/4"}, b"good")
        class Server(http.server.ThreadingHTTPServer):
            daemon_threads = True
            def handle_error(self, *a): pass
        server = Server(("127.0.0.1", int(sys.argv[1])), Handler)
        if len(sys.argv) > 3:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(sys.argv[3], sys.argv[4])
            context.load_verify_locations(sys.argv[5])
            context.verify_mode = ssl.CERT_OPTIONAL
            server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.serve_forever()
        """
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

    /// Reads the blob of a `StandInRegistry`. Returns the error, or nil for success.
    func readError(_ name: String) async throws -> RegistryError? {
        let reference: Reference = try Reference(name)
        do throws(RegistryError) {
            _ = try await blobRange(StandInRegistry.digest, of: reference, range: 0..<4) { _ in .continue }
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

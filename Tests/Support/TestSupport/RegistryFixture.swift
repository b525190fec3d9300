import Glibc

/// A private CA with one server and one client certificate, made by the openssl tool.
package final class TestPKI: Sendable {
    package let caFile: String
    package let certificateFile: String
    package let keyFile: String
    package let clientCertificateFile: String
    package let clientKeyFile: String
    private let directory: TemporaryDirectory

    /// An RSA key takes a hundred times as long to generate.
    private static let newKey = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]

    /// Makes the files in `directory/tls`; the server's names are 127.0.0.1, ::1, localhost and
    /// registry.test.
    package init(in directory: TemporaryDirectory) throws {
        self.directory = directory
        let base = directory.path + "/tls"
        try directory.write("tls/server.ext", "subjectAltName=IP:127.0.0.1,IP:::1,DNS:localhost,DNS:registry.test\n")
        try directory.write("tls/client.ext", "extendedKeyUsage=clientAuth\n")
        try Self.openssl(
            ["req", "-x509", "-days", "2", "-subj", "/CN=chunkd test CA", "-keyout", "ca.key", "-out", "ca.crt"]
                + Self.newKey, in: base)
        for name in ["server", "client"] { try Self.issue(name, days: 2, in: base) }
        (caFile, certificateFile, keyFile) = (base + "/ca.crt", base + "/server.crt", base + "/server.key")
        (clientCertificateFile, clientKeyFile) = (base + "/client.crt", base + "/client.key")
    }

    /// Makes another certificate of the CA for a server with these names (`DNS:…`, `IP:…`). It is valid from now for so
    /// many days; one of -1 days has expired. Returns the paths of certificate and key.
    package func issue(_ name: String, names: [String], days: Int = 2) throws -> (certificate: String, key: String) {
        try directory.write("tls/\(name).ext", "subjectAltName=\(names.joined(separator: ","))\n")
        let base = directory.path + "/tls"
        try Self.issue(name, days: days, in: base)
        return ("\(base)/\(name).crt", "\(base)/\(name).key")
    }

    /// Makes NAME.key and NAME.crt, with the extensions in NAME.ext.
    private static func issue(_ name: String, days: Int, in base: String) throws {
        let (key, request, certificate) = ("\(name).key", "\(name).csr", "\(name).crt")
        try openssl(["req", "-subj", "/CN=chunkd test \(name)", "-keyout", key, "-out", request] + newKey, in: base)
        try openssl(
            [
                "x509", "-req", "-in", request, "-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-days",
                "\(days)", "-extfile", "\(name).ext", "-out", certificate,
            ], in: base)
    }

    private static func openssl(_ arguments: [String], in directory: String) throws {
        try ProcessFixture.run(["openssl"] + arguments, directory: directory)
    }
}

/// Debian's docker-registry on 127.0.0.1, with its storage in a temporary directory.
package final class RegistryFixture: Sendable {
    package enum Auth: Sendable {
        case none
        /// Basic authentication by htpasswd.
        case password
        /// Bearer tokens of a token server on the same address. They are valid for so many seconds.
        case token(lifetimeSeconds: Int)
    }

    /// `127.0.0.1:PORT`.
    package let host: String
    package let port: UInt16
    /// The CA of the registry's certificate; nil without TLS.
    package let caFile: String?
    package let username = "u"
    package let password = "p"
    /// The token server, whose log is `tokenServerLog`.
    private let tokenServer: PythonServer?
    private let process: ProcessFixture
    private let directory: TemporaryDirectory

    /// Starts a registry and waits until it listens.
    package static func start(tls: Bool = false, auth: Auth = .none) throws -> RegistryFixture {
        try RegistryFixture(tls: tls, auth: auth)
    }

    private init(tls: Bool, auth: Auth) throws {
        directory = try TemporaryDirectory(prefix: "chunkd-registry")
        port = try Ports.free()
        host = "127.0.0.1:\(port)"
        let pki = tls ? try TestPKI(in: directory) : nil
        caFile = pki?.caFile
        var config = """
            version: 0.1
            log: {level: info, accesslog: {disabled: false}}
            storage:
              filesystem: {rootdirectory: \(directory.path)/data}
              delete: {enabled: true}
            http:
              addr: \(host)
              secret: chunkd-test

            """
        if let pki { config += "  tls: {certificate: \(pki.certificateFile), key: \(pki.keyFile)}\n" }
        var server: PythonServer?
        switch auth {
        case .none: break
        case .password:
            // -B: docker-registry takes bcrypt only; cost 4 keeps the tests fast.
            let line = try ProcessFixture.run(["htpasswd", "-nbB", "-C", "4", "u", "p"])
            try directory.write("htpasswd", line)
            config += "auth:\n  htpasswd: {realm: chunkd-test, path: \(directory.path)/htpasswd}\n"
        case .token(let lifetime):
            let (certificate, key) = (directory.path + "/token.crt", directory.path + "/token.key")
            try Command.run(
                "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=tokens",
                "-keyout", key, "-out", certificate)
            server = try PythonServer.start(
                module: "token_server",
                arguments: ["\(lifetime)", certificate, key] + (pki.map { [$0.certificateFile, $0.keyFile] } ?? []))
            let realm = "\(tls ? "https" : "http")://127.0.0.1:\(server?.port ?? 0)/token"
            config += """
                auth:
                  token:
                    realm: "\(realm)"
                    service: chunkd-registry
                    issuer: chunkd-test
                    rootcertbundle: \(certificate)

                """
        }
        tokenServer = server
        try directory.write("config.yml", config)
        process = try ProcessFixture(
            ["docker-registry", "serve", directory.path + "/config.yml"], logFile: directory.path + "/log")
        try process.waitForPort(port)
    }

    /// The registry's log, with one access line per request.
    package var log: String { process.log }
    /// Waits for a text in the log. The registry logs a request after it has sent the response.
    package func hasLogged(_ text: String) async -> Bool { await Wait.eventually(.seconds(20)) { log.contains(text) } }
    /// The token server's log, with one line per request.
    package var tokenServerLog: String { tokenServer?.log ?? "" }
    /// The directory with the registry's data, for tests that damage it.
    package var dataDirectory: String { directory.path + "/data" }
    /// The token server's port, 0 without one.
    package var tokenServerPort: UInt16 { tokenServer?.port ?? 0 }

    package func stop() {
        process.stop()
        tokenServer?.stop()
    }

    /// Stops the process. Connections stay open and new ones are accepted, but requests wait.
    package func pause() { process.signal(SIGSTOP) }
    /// Continues the process.
    package func resume() { process.signal(SIGCONT) }
}

/// A small HTTP server in Python, for answers that no proper server gives.
package final class PythonServer: Sendable {
    package let port: UInt16
    package var host: String { "127.0.0.1:\(port)" }
    private let process: ProcessFixture
    private let directory: TemporaryDirectory

    /// Runs Tests/Rig/stand_ins/MODULE.py with PORT as its first argument (a free one, if none is given), and waits until
    /// it listens there.
    package static func start(module: String, arguments: [String] = [], port: UInt16? = nil) throws -> PythonServer {
        try PythonServer(module, arguments: arguments, port: port)
    }

    private init(_ module: String, arguments: [String], port: UInt16?) throws {
        let tests = Checkout.path("Tests")
        directory = try TemporaryDirectory(prefix: "chunkd-python")
        let port = try port ?? Ports.free()
        self.port = port
        process = try ProcessFixture(
            ["python3", "-Bu", "\(tests)/Rig/stand_ins/\(module).py", "\(port)"] + arguments,
            directory: directory.path, logFile: directory.path + "/log")
        try process.waitForPort(port)
    }

    /// The output of the script.
    package var log: String { process.log }
    package func stop() { process.stop() }
}

/// nginx with a configuration of the test's own.
package final class NginxFixture: Sendable {
    private let process: ProcessFixture
    package let directory: TemporaryDirectory

    /// Starts nginx with `servers` (the text inside `http { }`, `@DIR@` replaced) and waits for `port`.
    package init(port: UInt16, servers: String) throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-nginx")
        self.directory = directory
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map { "\($0)_temp_path \(directory.path)/\($0);" }.joined(separator: " ")
        let config = """
            worker_processes 1; daemon off; user root;
            pid \(directory.path)/pid; error_log \(directory.path)/error.log warn;
            events { worker_connections 512; }
            http { \(temporary) access_log \(directory.path)/access.log;
            proxy_http_version 1.1; proxy_set_header Connection ""; client_max_body_size 0;
            proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto $scheme;
            \(servers.split(separator: "@DIR@", omittingEmptySubsequences: false).joined(separator: directory.path))
            }
            """
        let file = try directory.write("nginx.conf", config)
        process = try ProcessFixture(["nginx", "-p", directory.path, "-c", file], logFile: directory.path + "/log")
        try process.waitForPort(port)
    }

    package var accessLog: String { TemporaryDirectory.text(of: directory.path + "/access.log") }
    package func stop() { process.stop() }
}

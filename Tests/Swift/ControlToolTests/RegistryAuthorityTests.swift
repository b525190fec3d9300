import Foundation
import TestSupport
import Testing

/// The system's CAs are fixed for the life of a process, so each case runs chunkctl.
@Suite("Which CAs a registry's certificate may come from", .timeLimit(.minutes(2))) struct RegistryAuthorityTests {
    @Test func caCrtAddsToTheSystemsAndCaFileReplacesThem() async throws {
        let (files, others) = (try TemporaryDirectory(), try TemporaryDirectory())
        let (right, wrong) = (try TestPKI(in: files), try TestPKI(in: others))
        let port: UInt16 = try Ports.free()
        let nginx = try NginxFixture(
            port: port,
            servers: """
                server { listen 127.0.0.1:\(port) ssl; location / { return 404; }
                    ssl_certificate \(right.certificateFile); ssl_certificate_key \(right.keyFile); }
                """)
        defer { withExtendedLifetime((nginx, others)) {} }
        let host: String = "127.0.0.1:\(port)"
        func list(system: TestPKI, added: TestPKI, entry: String = "{}") async throws -> String {
            try files.write("registries/\(host)/ca.crt", try Data(contentsOf: URL(filePath: added.caFile)))
            let settings: String = try files.write(
                "config.yaml", "registriesDir: \(files.path)/registries\nregistries: {'\(host)': \(entry)}")
            return try await ChunkctlRun.run(
                "image", "ls", host + "/app:1", "--config", settings, environment: ["SSL_CERT_FILE": system.caFile]
            ).errors
        }
        for (system, added, expected) in [
            (right, wrong, "status 404"), (wrong, right, "status 404"),
            (wrong, wrong, "check the server's certificate"),
        ] {
            let said: String = try await list(system: system, added: added)
            #expect(said.contains(expected), "\(said)")
        }
        let said: String = try await list(system: right, added: right, entry: "{caFile: \(wrong.caFile)}")
        #expect(said.contains("registries.\(host).caFile (\(wrong.caFile)) replaces the system's CAs"), "\(said)")
    }

    /// nginx refuses the tunnel, which shows that its certificate was accepted.
    @Test func aProxyIsVerifiedWithTheSystemsCAs() async throws {
        let (files, others) = (try TemporaryDirectory(), try TemporaryDirectory())
        let (right, wrong, port) = (try TestPKI(in: files), try TestPKI(in: others), try Ports.free())
        let nginx = try NginxFixture(
            port: port,
            servers: """
                server { listen 127.0.0.1:\(port) ssl;
                    ssl_certificate \(right.certificateFile); ssl_certificate_key \(right.keyFile); }
                """)
        defer { withExtendedLifetime((nginx, others)) {} }
        let settings = try files.write("config.yaml", "proxy: {https: 'https://127.0.0.1:\(port)'}")
        for (system, expected) in [(right, "CONNECT"), (wrong, "the proxy's certificate is not trusted")] {
            let said = try await ChunkctlRun.run(
                "image", "ls", "registry.test/app:1", "--config", settings,
                environment: ["SSL_CERT_FILE": system.caFile]
            ).errors
            #expect(said.contains(expected), "\(said)")
        }
    }
}

import Foundation
import TestSupport
import Testing

@Suite("Certificates and keys as editors save them", .timeLimit(.minutes(3))) struct PEMFileTests {
    enum Form: CaseIterable {
        case carriageReturns, utf16

        func apply(to paths: String...) throws {
            for path in paths {
                let text = TemporaryDirectory.text(of: path)
                let bytes: [UInt8] =
                    self == .utf16
                    ? [0xFF, 0xFE] + text.replacing("\n", with: "\r\n").utf8.flatMap { [$0, 0] }
                    : Array(text.replacing("\n", with: "\r").utf8)
                try Data(bytes).write(to: URL(filePath: path))
            }
        }
    }

    @Test(arguments: Form.allCases) func aCAIssuesAndItsCertificatesVerify(form: Form) async throws {
        let files = try TemporaryDirectory()
        let pki = files.path + "/pki"
        _ = try await ChunkctlRun.run("pki", "init", pki, "--trust-domain", "test.local")
        try form.apply(to: pki + "/ca.crt", pki + "/ca.key")
        let issued = try await ChunkctlRun.run("pki", "issue", pki, "node")
        try #require(issued.status == 0, "\(issued.errors)")
        try form.apply(to: pki + "/node.crt")
        let inspected = try await ChunkctlRun.run("pki", "inspect", pki + "/node.crt", "--ca", pki + "/ca.crt")
        #expect(inspected.status == 0, "\(inspected.output)\(inspected.errors)")
        withExtendedLifetime(files) {}
    }

    @Test(arguments: Form.allCases) func anIndexIsSignedAndTrusted(form: Form) async throws {
        let registry = try IndexRegistry(.withoutReferrers)
        let signer = try IndexSigner()
        defer { withExtendedLifetime((registry, signer)) {} }
        let image = try registry.addImage("app", layers: 1)
        try form.apply(to: signer.authority, signer.certificate, signer.key)
        try signer.index(image)
        let run = try await ChunkctlRun.run(
            "image", "inspect", image, "--plain-http", "--indexers", signer.authority, "-o", "json")
        #expect((try run.json()["lazyIndex"] as? [String: Any])?["isTrusted"] as? Bool == true)
    }

    /// nginx answers 404 only to a client that has a certificate.
    @Test(arguments: Form.allCases) func aRegistryAndItsClientVerifyEachOther(form: Form) async throws {
        let files = try TemporaryDirectory()
        let pki = try TestPKI(in: files)
        let port = try Ports.free()
        let host = "127.0.0.1:\(port)"
        let authority = try files.write("added/\(host)/ca.crt", TemporaryDirectory.text(of: pki.caFile))
        let nginx = try NginxFixture(
            port: port,
            servers: """
                server { listen \(host) ssl; location / { return 404; }
                    ssl_certificate \(pki.certificateFile); ssl_certificate_key \(pki.keyFile);
                    ssl_client_certificate \(pki.caFile); ssl_verify_client on; }
                """)
        defer { withExtendedLifetime((nginx, files)) {} }
        try form.apply(to: authority, pki.clientCertificateFile, pki.clientKeyFile)
        let client = "clientCert: \(pki.clientCertificateFile), clientKey: \(pki.clientKeyFile)"
        for (directory, entry, system) in [
            ("added", "", ""), ("none", ", caFile: '\(authority)'", ""), ("none", "", authority),
        ] {
            let settings = try files.write(
                "config.yaml", "registriesDir: \(files.path)/\(directory)\nregistries: {'\(host)': {\(client)\(entry)}}"
            )
            let said = try await ChunkctlRun.run(
                "image", "ls", host + "/app:1", "--config", settings,
                environment: system.isEmpty ? [:] : ["SSL_CERT_FILE": system]
            ).errors
            #expect(said.contains("status 404"), "\(directory)\(entry): \(said)")
        }
    }
}

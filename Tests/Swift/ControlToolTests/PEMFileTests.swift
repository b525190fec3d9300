import Foundation
import TestSupport
import Testing

@Suite("Certificates and keys as editors save them", .timeLimit(.minutes(3))) struct PEMFileTests {
    enum Form: CaseIterable {
        case markAndCRLF, carriageReturns, utf16, indented

        /// What the error says. Nil for a form that works.
        var cause: String? {
            switch self {
            case .markAndCRLF: nil
            case .carriageReturns: "line 1 ends with CR alone"
            case .utf16: "it has NUL bytes, as UTF-16 does"
            case .indented: "line 1 is indented"
            }
        }

        func apply(to paths: String...) throws {
            for path in paths {
                let text = TemporaryDirectory.text(of: path)
                let bytes: [UInt8] =
                    switch self {
                    case .markAndCRLF: Array(("\u{FEFF}" + text.replacing("\n", with: "\r\n")).utf8)
                    case .carriageReturns: Array(text.replacing("\n", with: "\r").utf8)
                    case .utf16: [0xFF, 0xFE] + text.utf8.flatMap { [$0, 0] }
                    case .indented: Array(("  " + text.replacing("\n", with: "\n  ")).utf8)
                    }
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
        defer { withExtendedLifetime(files) {} }
        if let cause = form.cause {
            #expect(issued.status != 0 && issued.errors.contains("ca.crt: " + cause), "\(issued.errors)")
            return
        }
        try #require(issued.status == 0, "\(issued.errors)")
        try form.apply(to: pki + "/node.crt")
        let inspected = try await ChunkctlRun.run("pki", "inspect", pki + "/node.crt", "--ca", pki + "/ca.crt")
        #expect(inspected.status == 0, "\(inspected.output)\(inspected.errors)")
    }

    @Test(arguments: Form.allCases) func anIndexIsSignedAndTrusted(form: Form) async throws {
        let registry = try IndexRegistry(.withoutReferrers)
        let signer = try IndexSigner()
        defer { withExtendedLifetime((registry, signer)) {} }
        let image = try registry.addImage("app", layers: 1)
        try form.apply(to: signer.authority)
        if form.cause == nil { try form.apply(to: signer.certificate, signer.key) }
        try signer.index(image)
        let run = try await ChunkctlRun.run(
            "image", "inspect", image, "--plain-http", "--indexers", signer.authority, "-o", "json")
        #expect((try run.json()["lazyIndex"] as? [String: Any])?["isTrusted"] as? Bool == (form.cause == nil))
        guard let cause = form.cause else { return }
        #expect(run.errors.contains("\(signer.authority): \(cause)"), "\(run.errors)")
        try form.apply(to: signer.key)
        let refused = try await ChunkctlRun.run(
            "image", "index", image, "--plain-http", "--cert", signer.certificate, "--key", signer.key)
        #expect(refused.status != 0 && refused.errors.contains("\(signer.key): \(cause)"), "\(refused.errors)")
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
            let expected: [String] =
                form.cause.map { ["\(authority): \($0)", "\(pki.clientKeyFile): \($0)"] } ?? ["status 404"]
            #expect(expected.allSatisfy { said.contains($0) }, "\(directory)\(entry): \(said)")
        }
    }
}

import Glibc
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@_silgen_name("setfsuid") private func setFileSystemUser(_ user: uid_t) -> Int32

@Suite("A configured file that cannot be used is named", .timeLimit(.minutes(2))) struct UnusableFileTests {
    private static let pem: String = "-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n"
    private let files: TemporaryDirectory

    init() throws {
        files = try TemporaryDirectory()
        chmod(files.path, 0o755)
    }

    /// Root may read any file, so this thread takes the rights of another user for a while.
    private func unprivileged<Value>(_ body: () -> Value) -> Value {
        _ = setFileSystemUser(65_534)
        defer { _ = setFileSystemUser(geteuid()) }
        return body()
    }

    @Test(arguments: ["ca.crt", "client.crt", "client.key", "auth.json", "username", "password"])
    func inRegistriesDir(name: String) throws {
        let path: String = try files.write("r.example/" + name, name == "auth.json" ? "{}" : Self.pem)
        let configuration = RegistryConfiguration(registriesDirectory: files.path)
        func problems() -> [String] { unprivileged { configuration.fileProblems(of: ["r.example"]) } }
        #expect(problems() == [])
        chmod(path, 0)
        #expect(problems().map { $0.contains("may not read \(path): chown") } == [true])
        #expect(unprivileged { configuration.host("r.example") } == HostConfiguration())
    }

    @Test(arguments: ["ca.crt", "client.crt", "client.key"]) func withAnIndentedBlock(name: String) throws {
        let path: String = try files.write("r.example/" + name, Self.pem + "  " + Self.pem)
        let found = RegistryConfiguration(registriesDirectory: files.path).fileProblems(of: ["r.example"])
        #expect(found == ["\(path): line 3 is indented; remove the indentation"])
    }

    @Test func behindAClosedDirectory() throws {
        let path: String = try files.write("closed/inner/file", Self.pem)
        let closed: String = files.path + "/closed"
        symlink(path, files.path + "/link")
        chmod(closed, 0)
        defer { chmod(closed, 0o755) }
        var configuration = RegistryConfiguration(
            hosts: ["r.example": HostConfiguration(caFile: path)], loginFiles: [files.path + "/link"],
            registriesDirectory: closed + "/inner")
        configuration.hub.token = HubTokenSource(.file(closed + "/token", isRequired: true))
        let found: [String] = unprivileged {
            configuration.fileProblems(of: ["r.example"]) + HostRoutes(path: closed).problems(of: "r.example")
        }
        let endings: [String] = [
            "may not enter the directory \(closed)", "\(path), because it may not enter \(closed)",
            "/link, a link into a directory that it may not enter", "/token, because it may not enter \(closed)",
            "may not enter the directory \(closed)",
        ]
        #expect(found.count == endings.count && zip(found, endings).allSatisfy { $0.hasSuffix($1) }, "\(found)")
    }

    @Test(arguments: ["hosts.toml", "ca.pem", "client.pem", "client.key"]) func inHostsDir(name: String) throws {
        try files.write("r.example/hosts.toml", "ca = \"ca.pem\"\nclient = [[\"client.pem\", \"client.key\"]]")
        for file in ["ca.pem", "client.pem", "client.key"] { try files.write("r.example/" + file, Self.pem) }
        func problems() -> [String] { unprivileged { HostRoutes(path: files.path).problems(of: "r.example") } }
        #expect(problems() == [])
        chmod("\(files.path)/r.example/\(name)", 0)
        #expect(problems().map { $0.contains("may not read \(files.path)/r.example/\(name)") } == [true])
    }

    @Test func otherReasons() throws {
        let empty: String = try files.write("empty", "")
        symlink("nowhere", files.path + "/dangling")
        #expect(LocalFile.problem(authorities: empty) == "\(empty) contains no PEM certificate")
        #expect(LocalFile.problem(files.path) == "\(files.path) cannot be read: Is a directory")
        #expect(LocalFile.problem(files.path + "/dangling")?.contains("symbolic link") == true)
        #expect(LocalFile.problem(files.path + "/absent") == nil)
        #expect(LocalFile.problem(files.path + "/absent", isRequired: true)?.hasSuffix("does not exist") == true)
    }

    // Requests run on other threads, so below, a directory stands for a file that even root cannot read.

    @Test func aCertificateErrorNamesIt() async throws {
        let server = try FakeRegistry(accepting: "none", tls: try TestPKI(in: files))
        try files.write("\(server.host)/ca.crt/x", "")
        try await RegistryClient.with(RegistryConfiguration(registriesDirectory: files.path)) { client in
            let reason: String = "\(files.path)/\(server.host)/ca.crt cannot be read: Is a directory"
            let error: RegistryError? = try await client.readError("\(server.host)/app")
            #expect(error?.message.hasSuffix("; " + reason) == true && error?.remedy != nil, "\(error?.message ?? "")")
            #expect(await client.problems() == [reason])
        }
    }

    @Test func aRefusalNamesItButARequestThatWorksIsNotFailed() async throws {
        let server = try FakeRegistry(accepting: "none")
        try files.write("providers/a.yaml/x", "")
        try files.write("hosts/_default/hosts.toml/x", "")
        var configuration = RegistryConfiguration(hosts: [server.host: HostConfiguration(usesPlainHTTP: true)])
        configuration.providers = CredentialProviders(configPath: files.path + "/providers", binDirectory: files.path)
        configuration.routes = HostRoutes(path: files.path + "/hosts")
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(server.host)/app") == nil)
            try server.accept(["secret"])
            let message: String = try await client.readError("\(server.host)/app")?.message ?? ""
            for name in ["a.yaml", "hosts.toml"] { #expect(message.contains("\(name) cannot be read"), "\(message)") }
        }
    }

    @Test func aRefusalOfTheHubNamesTheTokenFile() async throws {
        let hub = try await FakeHub("gated")
        var configuration = RegistryConfiguration()
        configuration.hub.endpoint = hub.endpoint
        configuration.hub.token = HubTokenSource(.file(files.path, isRequired: false))
        try await RegistryClient.with(configuration) { client in
            let message: String = await client.refusal("hf://o/m")
            #expect(message.contains("\(files.path) cannot be read"), "\(message)")
        }
    }
}

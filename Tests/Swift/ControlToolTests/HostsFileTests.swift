import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import RegistryClient
import TestSupport
import Testing

@Suite("chunkctl mirror install, status and remove", .timeLimit(.minutes(2))) struct HostsFileTests {
    private let directory: TemporaryDirectory
    private let mirror = RegistryHosts.Host(address: "http://127.0.0.1:4712", capabilities: ["pull"])

    init() throws {
        directory = try TemporaryDirectory(prefix: "chunkd-hosts")
        try configure()
    }

    /// As `chunkctl mirror install` wrote it up to 0.5.0.
    static func checksummed(_ registry: String, port: Int = 4712, made: Int = 1) -> String {
        let body = """
            # Made by `chunkctl mirror install`; `chunkctl mirror remove` removes it unless it was changed.
            server = "https://\(registry)"

            [host."http://127.0.0.1:\(port)"]
              capabilities = ["pull"]

            """
        let sum = SHA256.hash(Array(body.utf8))
        return "# chunkctl mirror 1, directories made: \(made), checksum of what follows: \(sum)\n\(body)"
    }

    private func configure(_ registries: String = "r.example", port: Int = 4712, more: String = "") throws {
        try directory.write(
            "config.yaml",
            "mirror: {enabled: true, registries: [\(registries)], listen: \"127.0.0.1:\(port)\"}\n\(more)")
    }

    @discardableResult
    private func run(_ words: String...) async throws -> ChunkctlRun {
        let places = ["--config", directory.path + "/config.yaml", "--certs-dir", directory.path + "/certs.d"]
        return try await ChunkctlRun.run(["mirror"] + words + places)
    }

    private func path(_ name: String) -> String { "\(directory.path)/certs.d/\(name)/hosts.toml" }
    private func text(_ name: String = "r.example") -> String { TemporaryDirectory.text(of: path(name)) }
    private func hosts(_ name: String = "r.example") throws -> RegistryHosts {
        try RegistryHosts(toml: Array(text(name).utf8))
    }
    private func names(_ below: String = "") throws -> [String] {
        try Directory.names(directory.path + "/certs.d" + below)
    }

    @Test func aFileIsCreatedUpdatedAndRemoved() async throws {
        try configure("docker.io")
        #expect(try await run("status").status == 1)
        #expect(try await run("install").status == 0)
        #expect(try hosts("docker.io").server.address == "https://registry-1.docker.io")
        #expect(try hosts("docker.io").mirrors == [mirror])
        #expect(try await run("status").status == 0)
        for more in ["", #"registries: {docker.io: {caFile: '/etc/a "b".crt'}}"#] {
            try configure("docker.io", port: 5555, more: more)
            #expect(try await run("status").output.contains("outdated"))
            #expect(try await run("install").status == 0)
        }
        #expect(try hosts("docker.io").server.caFiles == [#"/etc/a "b".crt"#])
        #expect(try hosts("docker.io").mirrors.map(\.address) == ["http://127.0.0.1:5555"])
        #expect(try await run("remove").output.contains("removed"))
        #expect(try names() == [])
    }

    @Test func oneRegistryDoesNotAffectAnother() async throws {
        try configure("a.example, b.example")
        for registry in ["a.example", "b.example"] { try await run("install", "--registry", registry) }
        #expect(try names() == ["a.example", "b.example"])
        try await run("remove", "--registry", "a.example")
        #expect(try names() == ["b.example"])
    }

    @Test func existingFilesAndCertificatesKeepTheirEffect() async throws {
        try configure("a.example, r.example")
        let own = "server = 'https://r.example' # ours\n[host.'https://cache.example']\n"
        try directory.write("certs.d/r.example/hosts.toml", own)
        try directory.write("certs.d/a.example/ca.crt", "x")
        #expect(try await run("install").status == 0)
        #expect(try hosts().mirrors.map(\.address) == [mirror.address, "https://cache.example"])
        #expect(try hosts("a.example").server.caFiles == ["ca.crt"])
        #expect(try await run("remove").status == 0)
        #expect(try text() == own && names("/a.example") == ["ca.crt"])
    }

    @Test(arguments: [("r.example", "server = "), ("_default", "[host.'https://cache.example']\n")])
    func aFileThatIsMalformedOrAppliesToOthersIsLeftUnchanged(name: String, own: String) async throws {
        try directory.write("certs.d/\(name)/hosts.toml", own)
        let result = try await run("install")
        #expect(result.status == 1 && result.errors.contains(path(name)) && result.errors.contains(mirror.address))
        #expect(try text(name) == own && names() == [name])
    }

    @Test(arguments: 0...2, [false, true])
    func aFileOfAnEarlierReleaseIsCurrentAndIsRemoved(made: Int, installsFirst: Bool) async throws {
        try directory.write("certs.d/r.example/hosts.toml", Self.checksummed("r.example", made: made))
        #expect(try await run("status").status == 0)
        if installsFirst {
            try configure(port: 5555)
            #expect(try await run("install").status == 0)
            #expect(try hosts().mirrors.map(\.address) == ["http://127.0.0.1:5555"])
            #expect(try hosts().server.address == "https://r.example")
        }
        #expect(try await run("remove").status == 0)
        #expect(try !Directory.exists(path("r.example")) && names() == (made == 0 ? ["r.example"] : []))
    }

    @Test func suchAFileStaysIfItWasChangedOrIsLinked() async throws {
        let ours = Self.checksummed("r.example")
        for changed in [ours + " ", ours.replacing("4712", with: "4713"), ours.replacing("made: 1", with: "made: 9")] {
            try directory.write("certs.d/r.example/hosts.toml", changed)
            try await run("remove", "--registry", "r.example")
            #expect(text() == changed)
        }
        unlink(path("r.example"))
        symlink(try directory.write("elsewhere", ours), path("r.example"))
        #expect(try await run("remove").status == 1 && text() == ours)
    }

    @Test("a pod's files: no password is read, and containerd is told where it finds the authorities")
    func inPod() async throws {
        try configure(more: "registries: {r.example: {caFile: /pod/ca.crt, username: a, passwordFile: /pod/password}}")
        let result = try await run("install", "--ca-dir", "/opt/host")
        #expect(result.status == 0, "\(result.errors)")
        #expect(text().contains(#"ca = ["/opt/host/pod/ca.crt"]"#))
    }
}

import Concurrency
import ControlAPI
import Glibc
import LinuxSystem
import MirrorPort
import NodePlan
import RegistryClient
import Settings
import TestSupport
import Testing

@testable import ControlTool

@Suite(.timeLimit(.minutes(2))) struct MirrorRelayTests {
    private let root: TemporaryDirectory
    private let hosts: NodeHosts
    private let mirror = RegistryHosts.Host(address: "http://127.0.0.1:471", capabilities: ["pull"])

    init() throws {
        root = try TemporaryDirectory()
        hosts = NodeHosts(root.path)
    }

    private func put(_ text: String, in name: String, as file: String = "hosts.toml") throws {
        try Directory.create("\(root.path)/\(name)", mode: 0o755)
        try Directory.replaceFile("\(root.path)/\(name)/\(file)", Array(text.utf8), mode: 0o600)
    }

    private func file(_ name: String) throws -> File {
        try File(path: "\(root.path)/\(name)/hosts.toml", flags: O_RDONLY)
    }

    private func bytes(_ name: String) throws -> [UInt8] { try file(name).contents(limit: 4096) }

    @Test(arguments: [
        "", "server = 'https://a.example'", "[host]\n", "[host.'http://b.example']",
        "# note\r\nca = 'ca.pem'\r\n[header]\r\nx = 'y'\r\n  [host.\"http://b.example\"]\r\n[host.'http://c.example']\r\n",
    ])
    func aFileKeepsItsHostsAndIsRestoredExactly(text: String) throws {
        try put(text, in: "a.example")
        var expected = try RegistryHosts(toml: Array(text.utf8))
        expected.mirrors.insert(mirror, at: 0)
        // A predecessor with another port was killed.
        #expect(try hosts.update(RegistryHosts.Host(address: "http://127.0.0.1:1"), for: ["_default"]).isEmpty)
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        var found = try RegistryHosts(toml: bytes("a.example"))
        #expect((found.mirrors[0].key != nil) == expected.server.hasSecrets)
        found.mirrors[0].headers = [:]
        #expect(found == expected)
        #expect(try RegistryHosts(toml: bytes("_default")).mirrors == [mirror])
        let stamps = hosts.stamps()
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        #expect(hosts.stamps() == stamps)

        #expect(try hosts.update(mirror, for: []).isEmpty)
        #expect(try bytes("a.example") == Array(text.utf8))
        #expect(try file("a.example").status().st_mode & 0o777 == 0o600)
        #expect(try Directory.names(root.path) == ["a.example"])
    }

    @Test func onlyThoseWhoHaveTheSecretsCanReadTheHostsKey() throws {
        func key(_ name: String) throws -> String? { try RegistryHosts(toml: bytes(name)).mirrors.first?.key }
        for name in ["a.example", "b.example"] { try put("client = 'client.pem'\n", in: name) }
        chmod(root.path + "/b.example/hosts.toml", 0o644)
        try put("", in: "c.example", as: "client.cert")
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        #expect(try key("b.example") == nil && key("_default") == nil)
        #expect(try Set([key("a.example"), key("c.example"), nil]).count == 3)
        #expect(try file("c.example").status().st_mode & 0o777 == 0o600)

        let derived = try DerivedHosts(
            root: NodeRoot("/"), sources: [root.path], mirror: .init(host: "127.0.0.1", port: 471))
        guard case .file(let copy)? = derived.forAgent["a.example"]?["hosts.toml"] else {
            throw SystemError(ENOENT, "derive")
        }
        #expect(try RegistryHosts(toml: copy).mirrors.first?.key == key("a.example"))
    }

    @Test func certificatesAndDefaultsAreNotHidden() throws {
        try put("", in: "a.example_5000_", as: "ca.crt")
        try put("[host.'http://cache.example']\n", in: "_default")
        #expect(try hosts.update(mirror, for: ["a.example:5000", "b.example"]).isEmpty)
        #expect(try Directory.names(root.path) == ["_default", "a.example_5000_"])
        #expect(try RegistryHosts(toml: bytes("a.example_5000_")).server.caFiles == ["ca.crt"])
        #expect(try RegistryHosts(toml: bytes("_default")).mirrors.count == 2)
        #expect(try hosts.update(mirror, for: []).isEmpty)
        #expect(try Directory.names(root.path + "/a.example_5000_") == ["ca.crt"])
    }

    @Test(arguments: [
        "server = ", "[host.'http://b.example'.rewrite]\n", "x = '''\n[host.a]\n'''\n",
    ])
    func aFileThatCannotBeEditedSafelyIsReported(text: String) throws {
        try put(text, in: "a.example")
        #expect(try hosts.update(mirror, for: ["_default"]).keys.sorted() == ["a.example"])
        #expect(try bytes("a.example") == Array(text.utf8))
    }

    @Test func laterDirectoriesKeepTheirEffect() throws {
        let later: String = root.path + "/.later"
        let hosts = NodeHosts(root.path, before: [later])
        try Directory.create(later, mode: 0o755)
        try put("[host.'http://cache.example'.header]\nx = 'secret'\n", in: ".later/_default")
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        #expect(try RegistryHosts(toml: bytes("_default")).mirrors.last?.address == "http://cache.example")
        #expect(try file("_default").status().st_mode & 0o777 == 0o600)

        let stamps = hosts.stamps()
        try put("", in: ".later/a.example_5000_", as: "ca.crt")
        #expect(hosts.stamps() != stamps)
        for registry in ["_default", "a.example:5000"] {
            #expect(try hosts.update(mirror, for: [registry]).isEmpty)
            let copy = try RegistryHosts(toml: bytes("a.example:5000"))
            #expect(copy.mirrors == [mirror] && copy.server.caFiles == [later + "/a.example_5000_/ca.crt"])
        }

        // The node's own default hides them without chunkd too.
        try put("", in: "_default")
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        #expect(try Directory.names(root.path) == [".later", "_default"])
    }

    @Test func settingsThatCannotBeCopiedRuleOutTheDefault() throws {
        let hosts = NodeHosts(root.path, before: [root.path + "/.later"])
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        try Directory.create(root.path + "/.later", mode: 0o755)
        symlink("missing", root.path + "/.later/a.example")
        #expect(try hosts.update(mirror, for: ["_default"]).keys.sorted() == ["_default", "a.example"])
        #expect(try Directory.names(root.path) == [".later"])
    }

    @Test func theDefaultNeedsACompleteCopyOfLaterDirectories() throws {
        for name in [".later", ".node", ".node/etc"] { try Directory.create("\(root.path)/\(name)", mode: 0o755) }
        let (later, original) = (root.path + "/.later", root.path + "/.node/etc/certs.d")
        let hosts = NodeHosts(root.path, before: [later], areCopies: true)
        func mirrored() throws -> [String] {
            try HostsCopy(root: root.path + "/.node", source: "/etc/certs.d").write(to: later)
            _ = try hosts.update(mirror, for: ["_default"])
            return try NodeHosts.directories(in: root.path)
        }
        #expect(try hosts.update(mirror, for: ["_default"]).keys.sorted() == ["_default"])
        let stamps = hosts.stamps()
        #expect(try mirrored() == ["_default"])
        #expect(hosts.stamps() != stamps && !Directory.exists(original))

        try Directory.create(original, mode: 0o755)
        try put("CA", in: ".node/etc/certs.d/a.example", as: "ca.crt")
        symlink("/usr/other.crt", original + "/a.example/other.crt")
        #expect(try mirrored() == ["_default", "a.example"])
        let files: [String] = ["ca", "other"].map { "\(later)/a.example/\($0).crt" }
        #expect(try RegistryHosts(toml: bytes("a.example")).server.caFiles == files)

        for unknown in ["b.example", "a.example/hosts.toml"] {
            symlink("/usr/unknown", "\(original)/\(unknown)")
            #expect(try mirrored().isEmpty)
            unlink("\(original)/\(unknown)")
            #expect(try mirrored() == ["_default", "a.example"])
        }
    }

    @Test func whatAKilledRelayHasLeftIsRemoved() throws {
        try put("", in: "a.example", as: "ca.crt")
        #expect(try hosts.update(mirror, for: ["_default"]).isEmpty)
        for name in [".chunkd", "_default", "a.example"] { try put("", in: name, as: "hosts.toml.chunkd") }
        hosts.restore()
        #expect(try Directory.names(root.path) == ["a.example"])
        #expect(try Directory.names(root.path + "/a.example") == ["ca.crt"])
    }

    @Test func aStuckRelayFailsItsProbe() {
        let start = ContinuousClock.now
        let liveness = RelayLiveness()
        #expect(liveness.response(at: start).hasPrefix("HTTP/1.1 200"))
        #expect(liveness.response(at: .now + .seconds(60)).hasPrefix("HTTP/1.1 503"))
    }

    @Test func doctorSaysWhatToSet() {
        var report = RelayReport(port: 471, hostsDirectory: "/etc/hosts.d", agentResponds: true)
        #expect(report.checks.contains { $0.advice.contains(#"config_path = "/etc/hosts.d""#) })
        report.wasUsed = true
        #expect(report.checks.allSatisfy { $0.status == .ok } && report.outcome == "done\n")
        report.isPortOpenToAll = true
        #expect(report.checks.contains { $0.status == .fail } && report.outcome.hasPrefix("incomplete\n"))
    }

    @Test func anOpenPortNeedsConsent() {
        var report = RelayReport(port: 471, hostsDirectory: "/etc/hosts.d", agentResponds: true, wasUsed: true)
        report.isPortOpenToAll = true
        for remedy in ["ip_unprivileged_port_start=1024", "mirror.acceptOpenPort=true"] {
            #expect(report.refusesPort && report.outcome.lines[1].contains(remedy))
        }
        report.acceptsOpenPort = true
        #expect(!report.refusesPort && report.checks.allSatisfy { $0.status == .ok } && report.outcome == "done\n")
        (report.acceptsOpenPort, report.wasUsed) = (false, false)
        #expect(report.checks.map(\.name) == ["mirror port"])
    }

    @Test func anOpenPortGetsOnlyTheListedRegistries() throws {
        for name in ["_default", "a.example"] { try put("[host]\n", in: name) }
        #expect(try hosts.update(mirror, for: ["_default"], andNoOthers: true).isEmpty)
        #expect(try RegistryHosts(toml: bytes("_default")).mirrors == [mirror])
        #expect(
            try hosts.update(mirror, for: ["a.example", "b.example"], andNoOthers: true).keys.sorted() == ["_default"])
        #expect(try RegistryHosts(toml: bytes("a.example")).mirrors == [mirror])
        #expect(try bytes("_default") == Array("[host]\n".utf8))
    }

    @Test func aMissingStepFailsUntilAPullDisprovesIt() {
        var report = RelayReport(port: 471, hostsDirectory: "/etc/hosts.d", agentResponds: true)
        report.missingStep = MissingStep(problem: "problem", remedy: "remedy")
        #expect(report.checks.filter { $0.status == .fail }.map(\.advice) == ["remedy"])
        #expect(report.outcome == "incomplete\nproblem: remedy\n")
        report.wasUsed = true
        #expect(report.checks.allSatisfy { $0.status == .ok } && report.outcome == "done\n")
    }

    @Test func aSilentOrAbsentAgentEndsConnections() async throws {
        let received: [[UInt8]] = try await OwnThread.run { [path = root.path + "/s"] in
            let relay = MirrorRelay(to: path)
            func connect() throws -> File {
                var pair: [Int32] = [0, 0]
                socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &pair)
                try relay.add(File(owning: pair[0]))
                return File(owning: pair[1])
            }
            func next(_ file: File) throws -> [UInt8] {
                var byte: UInt8 = 0
                return try retrying("read") { read(file.descriptor, &byte, 1) } == 0 ? [] : [byte]
            }
            let absent: [UInt8] = try next(connect())
            let listener: File = try StreamListener.listen(path: path)
            let client: File = try connect()
            let agent = File(owning: accept(listener.descriptor, nil, nil))
            defer { withExtendedLifetime((listener, agent)) {} }
            write(client.descriptor, [1] as [UInt8], 1)
            write(agent.descriptor, [2] as [UInt8], 1)
            let relayed: [UInt8] = try next(agent) + next(client)
            _ = relay.probe(milliseconds: 0)
            return try [absent, relayed, next(client), next(connect())]
        }
        #expect(received == [[], [1, 2], [], []])
    }
}

import Foundation
import LinuxSystem
import MirrorPort
import RegistryClient
import TestSupport
import Testing

@testable import ControlTool

@Suite("chunkctl mirror derive", .timeLimit(.minutes(2))) struct DeriveMirrorTests {
    let root: TemporaryDirectory
    let mirror: RegistryHosts.Host = RegistryHosts.Host(
        address: "http://127.0.0.1:4712", capabilities: ["pull", "resolve"])

    init() throws { root = try TemporaryDirectory() }

    @discardableResult
    private func derive(from: String = "/one:/two:/missing", to: String = "/out/containerd") async throws -> ChunkctlRun
    {
        try await ChunkctlRun.run(
            "mirror", "derive", "--root", root.path, "--from", from, "--for-containerd", to, "--for-agent",
            "/out/node/agent", "--group", "\(getegid())")
    }

    private func text(_ path: String) -> String { TemporaryDirectory.text(of: root.path + "/" + path) }
    private func names(_ path: String) throws -> [String] { try Directory.names(root.path + "/" + path) }

    private func hosts(_ directory: String) throws -> RegistryHosts {
        try RegistryHosts(toml: Array(text("out/\(directory)/hosts.toml").utf8))
    }

    private func link(_ path: String, to target: String) throws {
        try FileManager.default.createSymbolicLink(atPath: root.path + "/" + path, withDestinationPath: target)
    }

    private func stamps() throws -> [FileStamp?] {
        try FileManager.default.subpathsOfDirectory(atPath: root.path).sorted().map {
            FileStamp(path: root.path + "/" + $0)
        }
    }

    @Test("a node without settings gets the mirror for all registries") func empty() async throws {
        #expect(try await derive(from: "").status == 0)
        #expect(try names("out/containerd") == ["_default"] && hosts("containerd/_default").mirrors == [mirror])
        #expect(try hosts("node/agent/_default") == RegistryHosts())
    }

    @Test("a file with rewrite rules is passed on", arguments: ["[rewrite]", "[host.\"https://a\".rewrite]"])
    func rewrites(table: String) async throws {
        try root.write("one/r.example/hosts.toml", "[host.\"https://a\"]\n\(table)\n\"^a/(.*)\" = \"b/$1\"\n")
        #expect(try await derive().errors.contains("rewrite rules"))
        #expect(NodeRoot.linkTarget(root.path + "/out/containerd/r.example/hosts.toml") == "/one/r.example/hosts.toml")
    }

    @Test("hosts with a secret get a key, which lasts until they change") func hostsKey() async throws {
        func keys(password: String) async throws -> [String?] {
            try root.write("one/a.example/hosts.toml", "[host.'https://cache.example']\nheader = {a = '\(password)'}\n")
            try await derive()
            return try ["containerd", "node/agent"].map { try hosts($0 + "/a.example").mirrors.first?.key }
        }
        let first: [String?] = try await keys(password: "one")
        #expect(first[0] != nil && first[0] == first[1])
        #expect(try hosts("containerd/_default").mirrors == [mirror])
        #expect(try await keys(password: "two")[0] != first[0])
        #expect(try await keys(password: "one") == first)
        // The seed of an earlier process.
        try root.write("out/node/agent/_default/seed", String(repeating: "s", count: HostsKeys.seedBytes))
        #expect(try await keys(password: "one")[0] != first[0])
    }

    @Test("a bypass does not follow a link to the node's own directory") func linkedDirectory() throws {
        try root.write("one/r.example/hosts.toml", "[host.\"https://a\"]\n")
        try link("out", to: "one")
        #expect(throws: SystemError.self) { try MirrorBypass(directory: root.path + "/out").set(true) }
        #expect(try names("one") == ["r.example"] && text("one/r.example/hosts.toml").hasPrefix("[host.\""))
    }

    @Test("a bypass removes only the mirror, and lasts until it is ended") func bypass() async throws {
        try root.write("one/a.example/hosts.toml", "[host.\"https://cache.example\"]\nheader = {a = \"b\"}\n")
        try root.write("one/b.example/ca.crt", "the CA")
        try root.write("one/broken.example/hosts.toml", "[host.\"")
        try await derive()
        let registries = ["_default", "a.example", "b.example"].map { "containerd/" + $0 }
        let before = try registries.map(hosts)
        let bypass = MirrorBypass(directory: root.path + "/out/containerd")
        try bypass.set(true)
        for (registry, var expected) in zip(registries, before) {
            expected.mirrors.removeFirst()
            #expect(try hosts(registry) == expected && text("out/\(registry)/hosts.toml").contains("\n[host]"))
        }
        let bypassed = try stamps()
        #expect(try await derive().status == 0 && bypass.isOn && stamps() == bypassed)
        try bypass.set(false)
        #expect(try registries.map(hosts) == before && !bypass.isOn)
        let restored = try stamps()
        #expect(try await derive().status == 0 && stamps() == restored)
        #expect(text("one/broken.example/hosts.toml") == "[host.\"")
    }

    @Test("containerd keeps the node's hosts and files, and the agent gets private copies") func copies() async throws {
        try root.write("one/docker.io/hosts.toml", "[host.\"https://cache.example/hub\"]\nca = \"ca.pem\"\n")
        try root.write("pki/ca.pem", "the CA")
        // Both links leave the root if they are resolved outside the node.
        try link("one/docker.io/ca.pem", to: "/pki/alias.pem")
        try link("pki/alias.pem", to: "../../../../pki/ca.pem")
        for name in ["ca.crt", "a.cert", "a.key"] { try root.write("two/r.example:5000/" + name, name) }
        let run: ChunkctlRun = try await derive()
        #expect(run.status == 0 && run.errors.isEmpty, "\(run.errors)")

        let hub: RegistryHosts = try hosts("containerd/docker.io")
        #expect(hub.mirrors.map(\.address) == [mirror.address, "https://cache.example/hub"])
        #expect(hub.mirrors.map(\.caFiles) == [[], ["/one/docker.io/ca.pem"]])
        let docker: RegistryHosts.Host = try hosts("containerd/r.example:5000").server
        #expect(
            docker.caFiles + docker.clients.map(\.keyFile) == ["ca.crt", "a.key"].map { "/two/r.example:5000/" + $0 })

        let copies: [String] = try hosts("node/agent/docker.io").mirrors.flatMap(\.caFiles)
        #expect(copies.map { text("out/node/agent/docker.io/" + $0) } == ["the CA"])
        let key: String = try #require(try hosts("node/agent/r.example:5000").server.clients.first?.keyFile)
        #expect(text("out/node/agent/r.example:5000/" + key) == "a.key")
        let modes: [Int?] = try ["node/agent", "node/agent/r.example:5000/" + key, "containerd/docker.io/hosts.toml"]
            .map {
                try FileManager.default.attributesOfItem(atPath: root.path + "/out/" + $0)[.posixPermissions] as? Int
            }
        #expect(modes == [0o750, 0o640, 0o600])
    }

    @Test("directories take precedence as in containerd, and the mirror is never doubled") func precedence()
        async throws
    {
        try root.write("one/r.example_5000_/hosts.toml", "server = \"https://first.example\"")
        try root.write("one/r.example:5000/hosts.toml", "server = \"https://second.example\"")
        try root.write("one/_default/hosts.toml", "[host.\"http://localhost:4712\"]\n[host.\"https://all.example\"]")
        try root.write("two/hidden.example/ca.crt", "hidden by the first _default")
        try root.write("one/a.example/hosts.toml", HostsFileTests.checksummed("a.example", port: 1))
        try await derive()
        #expect(try names("out/containerd") == ["_default", "a.example", "r.example_5000_"])
        #expect(try hosts("containerd/r.example_5000_").server.address == "https://first.example")
        #expect(try hosts("containerd/_default").mirrors.map(\.address) == [mirror.address, "https://all.example"])
        #expect(try hosts("containerd/a.example").mirrors == [mirror] && hosts("node/agent/a.example").mirrors == [])
    }

    @Test("a file that cannot be parsed is passed on with its neighbours and a warning") func unparsed() async throws {
        try root.write("one/r.example/hosts.toml", "server = \"https://r.example\"")
        try root.write("one/r.example/ca.crt", "the CA")
        try await derive()
        try root.write("one/r.example/hosts.toml", "server = ")
        let run: ChunkctlRun = try await derive()
        #expect(run.status == 0 && run.errors.contains("/one/r.example/hosts.toml is passed on unchanged"))
        for name in ["ca.crt", "hosts.toml"] {
            #expect(NodeRoot.linkTarget(root.path + "/out/containerd/r.example/" + name) == "/one/r.example/" + name)
        }
        try root.write("one/r.example/hosts.toml", "")
        try await derive()
        #expect(try names("out/containerd/r.example") == ["hosts.toml"] && text("one/r.example/hosts.toml") == "")
    }

    @Test("nothing is written without a change; stale entries are removed, and the directories stay")
    func updates() async throws {
        for name in ["a.example", "b.example"] { try root.write("one/\(name)/ca.crt", "old") }
        try await derive()
        let tops: [String] = ["containerd", "node/agent"].map { root.path + "/out/" + $0 }
        let identities: [FileIdentity] = try tops.map { try FileIdentity(path: $0) }
        let before: [FileStamp?] = try stamps()
        try await derive()
        #expect(try stamps() == before)

        try FileManager.default.removeItem(atPath: root.path + "/one/b.example")
        try root.write("one/a.example/ca.crt", "new")
        try link("out/containerd/stale", to: root.path + "/one/a.example")
        try await derive()
        #expect(try tops.map { try Directory.names($0) } == [["_default", "a.example"], ["_default", "a.example"]])
        let copies: [String] = try names("out/node/agent/a.example").filter { $0 != "hosts.toml" }
        #expect(copies.map { text("out/node/agent/a.example/" + $0) } == ["new"])
        #expect(try tops.map { try FileIdentity(path: $0) } == identities && text("one/a.example/ca.crt") == "new")
    }

    @Test("overlapping directories and oversized sources are refused before anything is written")
    func refusals() async throws {
        try root.write("one/a.example/ca.crt", "the CA")
        try link("alias", to: "/one")
        for number in 0...DerivedHosts.maxEntries { try root.write("many/\(number)", "") }
        let before: [FileStamp?] = try stamps()
        for target in ["/one", "/one/below", "/alias", "/", "/out", "relative"] {
            #expect(try await derive(to: target).status == 2, "\(target)")
        }
        #expect(try await derive(from: "/many").errors.contains("more than \(DerivedHosts.maxEntries) entries"))
        #expect(try stamps() == before)
    }

    @Test("install, status and remove treat * as _default") func everyRegistry() async throws {
        let config: String = try root.write("config.yaml", "mirror: {enabled: true, registries: '*,r.example'}")
        func run(_ command: String) async throws -> Int32 {
            try await ChunkctlRun.run("mirror", command, "--config", config, "--certs-dir", root.path + "/out").status
        }
        #expect(try await [run("status"), run("install"), run("status")] == [1, 0, 0])
        #expect(try names("out") == ["_default", "r.example"])
        let withoutTags = RegistryHosts.Host(address: mirror.address, capabilities: ["pull"])
        #expect(try hosts("_default").mirrors == [withoutTags] && hosts("_default").server.address == "")
        try root.write(
            "config.yaml", "mirror: {enabled: true, registries: '*,r.example'}\nsnapshotter: {enabled: true}")
        #expect(try await [run("status"), run("install"), run("status")] == [1, 0, 0])
        #expect(try hosts("_default").mirrors == [mirror], "the snapshotter needs the pulls by tag")
        #expect(try await run("remove") == 0 && names("out").isEmpty)
    }
}

import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import RegistryClient

@Suite("Credential providers in the node's root", .serialized, .timeLimit(.minutes(2))) final class NodeProviderTests {
    private let directory: TemporaryDirectory
    private let listener: PacketSocket
    private var relay: String { directory.path + "/relay" }
    private var runs: String { TemporaryDirectory.text(of: directory.path + "/runs") }

    init() throws {
        directory = try TemporaryDirectory()
        listener = try PacketSocket.listen(path: directory.path + "/relay", mode: 0o600)
        let path = directory.path
        try directory.write("plugin", "cd \(path); echo \"$1 $VARIABLE $KUBELET $HOME $(cat)\" >>runs; cat response\n")
        try directory.write("response", CredentialProviderTests.response("r.example", "one"))
        try directory.write("node.yaml", CredentialProviderTests.config("*.example", script: path + "/plugin"))
        try directory.write("kubelet", "CONFIG=\(path)/node.yaml\nBIN_DIR=/bin\nENV=KUBELET=a=b\nENV=VARIABLE=lost\n")
        try NodeProviders(kubeletFile: path + "/kubelet").serve(listener)
    }

    deinit { listener.shutdown() }

    /// The agent's copy of the configuration has other arguments, and covers more.
    private func agent(binDirectory: String = "/none") throws -> CredentialProviders {
        try directory.write("agent.yaml", CredentialProviderTests.config("r.*", script: "/agent"))
        return CredentialProviders(configPath: directory.path + "/agent.yaml", binDirectory: binDirectory, relay: relay)
    }

    @Test("a plugin that the agent lacks runs with the node's arguments and variables")
    func relayed() async throws {
        #expect(try await agent().credentials(for: "r.example/app") == [.user("one")])
        #expect(runs.hasPrefix("argument value a=b /root {") && runs.contains(#""image":"r.example/app""#), "\(runs)")
    }

    @Test("a plugin that the agent has is its own business")
    func local() async throws {
        #expect(try await agent(binDirectory: "/bin").credentials(for: "r.example/app") == [])
        #expect(runs.isEmpty)
    }

    @Test("only the node's plugins run, for the repositories that they are configured for")
    func refused() async throws {
        let providers = try agent()
        #expect(await providers.credentials(for: "r.other/app") == [])
        #expect(await providers.problems() == ["credential provider: the kubelet has no plugin sh for r.other/app"])
        for (provider, repository) in [
            ("true", "r.example/app"), ("../bin/sh", "r.example/app"), ("needs-token", "r.example/app"),
            ("sh", #"r.example/a","b":"c"#), ("sh", "r.example/a b"), ("sh", ""),
            ("sh", "r.example/" + String(repeating: "a", count: 2000)),
        ] {
            #expect(throws: RegistryError.self, "\(provider) \(repository.prefix(40))") {
                try ProviderRelay.output(
                    for: ProviderRequest(provider: provider, repository: repository), at: self.relay,
                    timeout: .seconds(20))
            }
        }
        #expect(runs.isEmpty)
    }

    @Test("a failure reaches the agent without the plugin's output")
    func failure() async throws {
        try directory.write("plugin", "echo s3cret; exit 3\n")
        let providers = try agent()
        #expect(await providers.credentials(for: "r.example/app") == [])
        #expect(await providers.problems() == ["credential provider: sh exited with status 3 for r.example/app"])
    }

    @Test("a server that does not respond costs a bounded time")
    func silent() throws {
        let silent = try PacketSocket.listen(path: relay + "2", mode: 0o600)
        let request = ProviderRequest(provider: "sh", repository: "r.example/app")
        #expect(throws: RegistryError.self) {
            try ProviderRelay.output(for: request, at: self.relay + "2", timeout: .zero)
        }
        withExtendedLifetime(silent) {}
    }
}

import ArgumentParser
import Concurrency
import Glibc
import LinuxSystem
import RegistryClient
import Settings

/// What the chart's privileged container does for the agent's, which sees nothing of the node.
struct ServeNodeCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "serve-node",
        abstract: "Run the node's checks and credential providers for the agent's container.",
        discussion: """
            EXAMPLES:
              chunkctl serve-node /host
            """, shouldDisplay: false)

    @Argument(help: "Mount point of the node's root.")
    var root: String

    @OptionGroup var connection: ConnectionOptions

    /// Returns only by an error.
    func run() async throws {
        let settings = try connection.settings()
        try ServicePort.bindForAgent(settings)
        try await OwnThread.run { [root] in
            let checks = try NodeCheckRelay.listen()
            unlink(ProviderRelay.socketPath)
            let providers = try PacketSocket.listen(path: ProviderRelay.socketPath, mode: 0o666)
            try retrying("chroot", root) { chroot(root) }
            try retrying("chdir") { chdir("/") }
            let hostDirectory = Environment.all["HOST_DIR"] ?? "/opt/chunkd"
            try NodeProviders(kubeletFile: hostDirectory + "/providers").serve(providers)
            try NodeCheckRelay.serve(checks, settings: settings)
        }
    }
}

import ArgumentParser
import LinuxSystem

/// The container `restore` of a mirror-only node, for a relay that is dead or frozen when the pod stops. It is no
/// public interface.
struct RestoreHostsCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "restore", abstract: "Wait for SIGTERM, and then remove the relay's hosts entries.",
        discussion: """
            EXAMPLES:
              chunkctl mirror restore --certs-dir /etc/containerd/certs.d
            """, shouldDisplay: false)

    @Option(help: "containerd's hosts directory.") var certsDir: String

    func run() async {
        ToleratedErrors.report { Console.note("restore: \($0): \($1)") }
        await Interrupts.first()
        NodeHosts(certsDir).restore()
    }
}

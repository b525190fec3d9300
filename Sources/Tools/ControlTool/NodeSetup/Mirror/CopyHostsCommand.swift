import ArgumentParser

/// The container `later-hosts` of a mirror-only node. It is no public interface.
struct CopyHostsCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "copy-hosts", abstract: "Keep copies of the node's hosts directories for the relay.",
        discussion: """
            EXAMPLES:
              chunkctl mirror copy-hosts --root /host /etc/docker/certs.d
            """, shouldDisplay: false)

    @Option(help: "Where the node's directories are mounted.") var root: String
    @Argument(help: "Directories of the node. Each is copied to the same path here.") var directories: [String]

    func run() async throws {
        try await Interrupts.cancelling(
            Task {
                repeat {
                    for path in directories { try HostsCopy(root: root, source: path).write(to: path) }
                } while (try? await Task.sleep(for: .seconds(1))) != nil
            })
    }
}

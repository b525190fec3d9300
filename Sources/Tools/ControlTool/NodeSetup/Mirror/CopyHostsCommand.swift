import ArgumentParser
import LinuxSystem
import NodePlan

/// The container `later-hosts` of a mirror-only node, which reads the node's files for the relay. It is no public
/// interface.
struct CopyHostsCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "copy-hosts", abstract: "Keep copies of the node's hosts directories for the relay.",
        discussion: """
            EXAMPLES:
              chunkctl mirror copy-hosts --root /host /etc/docker/certs.d
            """, shouldDisplay: false)

    /// The container `labels` writes it.
    private static let runtimeFile: String = "/run/labels/runtime"

    @Option(help: "Where the node's directories are mounted.") var root: String
    @Option(help: "The relay's hosts directory. The relay is told if containerd does not read it.") var certsDir:
        String?
    @Argument(help: "Directories of the node. Each is copied to the same path here.") var directories: [String]

    func run() async throws {
        try await Interrupts.cancelling(Task { try await follow() })
    }

    /// Runs until the task is cancelled.
    private func follow() async throws {
        var inspector: ContainerdInspector? = certsDir.map { ContainerdInspector(root: root, hostsDirectory: $0) }
        var written: [String: String] = [:]
        var failure: String?
        repeat {
            for path in directories { try HostsCopy(root: root, source: path).write(to: path) }
            guard inspector != nil, let runtime = try NodeRoot("/").contents(Self.runtimeFile, limit: 4096) else {
                continue
            }
            var texts: [String: String] = [:]
            do {
                let version = String(decoding: runtime, as: UTF8.self)
                texts[RelayReport.stepFile] = try inspector?.missingStep(runtime: version)?.text
                texts[RelayReport.switchesFile] = try inspector?.destinationSwitches(runtime: version)?.text
                failure = nil
            } catch {
                if failure != "\(error)" { Console.note("containerd's configuration is not checked: \(error)") }
                failure = "\(error)"
            }
            for path in [RelayReport.stepFile, RelayReport.switchesFile] where written[path] != texts[path] ?? "" {
                written[path] = texts[path] ?? ""
                try Directory.replaceFile(path, Array((texts[path] ?? "").utf8), mode: 0o644)
            }
        } while (try? await Task.sleep(for: .seconds(1))) != nil
    }
}

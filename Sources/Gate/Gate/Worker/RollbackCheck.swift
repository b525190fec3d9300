import ChunkCore
import LinuxSystem

/// Keeps a worker from handing its mounts to a release that cannot serve them. The installers of that release do not
/// know this, and dpkg and rpm let the installed package prevent no downgrade, so only the worker can refuse.
enum RollbackCheck {
    /// The first release that has `LayerTrees`.
    private static let firstWithLayerTrees: String = "0.6.0"

    /// Why the program on disk must not replace this process; nil if it may.
    static func refusal(_ engine: any Engine) -> String? {
        guard (engine as? any FuseBased)?.server.trees.shared != nil,
            installedRelease()?.precedes(firstWithLayerTrees) == true
        else { return nil }
        return "the installed chunkgate cannot serve the layers that this one has mounted: "
            + "drain and reboot the node to complete the rollback, or install \(chunkdVersion) again"
    }

    /// Nil if the program does not work. The supervisor then falls back on its own.
    private static func installedRelease() -> ReleaseNumber? {
        var runner = ProgramRunner(timeout: .seconds(10), maxOutput: 256)
        // This process's variables would make the program a worker.
        runner.environment = []
        let capture: ProgramRunner.Capture? = tolerating("cannot get the version of the installed chunkgate") {
            try runner.run([WorkerStarter.installedPath(), "--version"])
        }
        return capture.flatMap { ReleaseNumber(String(decoding: $0.output, as: UTF8.self)) }
    }
}

package import ArgumentParser
internal import ChunkCore
internal import Glibc
internal import LinuxSystem
internal import Logging
internal import Telemetry

/// One role of chunksnap.
protocol ServingProgram: Sendable {
    /// Serves until the process ends. Throws when it cannot continue.
    func run() async throws
    /// Prepares for the end of the process.
    func stop(within milliseconds: Int)
}

/// The command `chunksnap`. It gives up root, keeps the ledger and serves containerd, or runs the volume driver.
package struct SnapshotterCommand: ParsableCommand {
    package static let configuration = CommandConfiguration(
        commandName: "chunksnap",
        abstract: "A containerd snapshotter for images that chunkd mounts.",
        usage: "chunksnap [options]",
        discussion: """
            Opens no network socket. chunkgate passes it the socket that containerd calls, creates directories and \
            mounts images; chunkd fetches images that are not on the node. `chunkctl snapshot-options` prints the \
            options that match the configuration. Exit status: 0 after SIGTERM or SIGINT, 1 on a fatal error, 2 for \
            invalid options.

            With --role csi it is the CSI driver for Kubernetes instead, and stays root to mount volumes. The Helm \
            chart starts it.

            EXAMPLES:
              exec chunksnap $(chunkctl snapshot-options)
            """,
        version: "chunksnap \(chunkdVersion)")

    @Option(help: "State directory, the same as chunkgate's.")
    var stateDir = "/var/lib/chunkd"

    @Option(help: "Directory of the sockets.")
    var runDir = "/run/chunkd"

    @Option(help: "chunkd's control socket (default: control.sock in --run-dir).")
    var controlSocket: String?

    @Option(help: "UID:GID to switch to when started as root: chunksnap's user, chunkd's group.")
    var user: String?

    @Option(help: "text or json (default: text on a terminal).")
    var logFormat: LogFormat?

    @Option(help: "Serve containerd's snapshots, or the kubelet's volumes.")
    var role: Role = .snapshotter

    @Option(help: "For csi: the kubelet's root directory.")
    var kubeletDir: String = "/var/lib/kubelet"

    @Option(help: "For csi: report a download's progress after this many seconds, 1 to 110.")
    var progressSeconds: Int = 60

    @Flag(help: "For csi: refuse new volumes.")
    var unmountOnly: Bool = false

    enum Role: String, ExpressibleByArgument, CaseIterable { case snapshotter, csi }
    enum LogFormat: String, ExpressibleByArgument, CaseIterable { case text, json }

    /// Time limit for calls that are under way when the program is told to end.
    private static let graceMilliseconds = 5000
    private static let removedFlag: String = "--id-maps-skip-submounts"

    package init() {}

    /// Runs the program. Never returns.
    package static func start() -> Never {
        StandardStreams.open()
        Heap.limitArenas()
        do {
            if CommandLine.arguments.contains(removedFlag) {
                throw ValidationError("\(removedFlag) has been removed: omit it")
            }
            var command = try parseAsRoot()
            try command.run()
        } catch {
            guard exitCode(for: error) == .validationFailure else { exit(withError: error) }
            StandardStreams.complain(fullMessage(for: error))
            Glibc.exit(2)  // as for a wrong setting
        }
        Glibc.exit(0)
    }

    package func validate() throws {
        // The kubelet abandons a call after two minutes.
        guard (1...110).contains(progressSeconds) else {
            throw ValidationError("--progress-seconds: expected 1 to 110, found \(progressSeconds)")
        }
        guard role == .snapshotter || user == nil else { throw ValidationError("--role csi does not take --user") }
        guard role == .csi || geteuid() != 0 || Self.numbers(user) != nil else {
            throw ValidationError("chunksnap started as root needs --user UID:GID of a user other than root")
        }
    }

    private static func numbers(_ user: String?) -> (uid: uid_t, gid: gid_t)? {
        let parts = user?.split(separator: ":").map { UInt32($0) } ?? []
        guard parts.count == 2, let uid = parts[0], let gid = parts[1], uid != 0 else { return nil }
        return (uid, gid)
    }

    /// Runs to the end of the process.
    package func run() throws {
        if geteuid() == 0, let user = Self.numbers(user) {
            try Privileges.become(uid: user.uid, gid: user.gid)
        } else if role == .snapshotter {
            try Privileges.renounce()
        }
        umask(0o077)
        signal(SIGPIPE, SIG_IGN)
        let signals = try Signals(blocking: [SIGTERM, SIGINT])
        let log = try Log(format: logFormat.map { $0 == .json ? .json : .text })
        log.bootstrap()
        let logger = log.logger("chunksnap")
        let runDirectory: String = PathArgument.path(of: runDir)
        let stateDirectory: String = Directory.resolved(PathArgument.path(of: stateDir))
        let socket: String = controlSocket.map(PathArgument.path) ?? runDirectory + "/control.sock"
        let program: any ServingProgram
        switch role {
        case .snapshotter:
            program = SnapshotterProgram(
                stateDirectory: stateDirectory, runDirectory: runDirectory, controlSocket: socket,
                logger: logger)
        case .csi:
            Task.detached { await ErrorReporter.csi.run(controlSocket: socket) }
            let mounts: VolumeMounts = VolumeMounts(stateDirectory: stateDirectory, kubeletDirectory: kubeletDir)
            let agent = VolumeAgent(path: socket, timeout: .seconds(progressSeconds))
            program = VolumeProgram(
                VolumeService(mounts: mounts, agent: agent, isUnmountOnly: unmountOnly, logger: logger))
        }
        Task.detached {
            do { try await program.run() } catch { logger.critical("fatal error", metadata: ["error": "\(error)"]) }
            log.flush()
            Glibc.exit(1)
        }
        _ = try signals.wait()
        logger.info("stopping")
        program.stop(within: Self.graceMilliseconds)
        log.flush()
        Glibc.exit(0)
    }
}

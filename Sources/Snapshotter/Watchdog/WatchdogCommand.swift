package import ArgumentParser
import Containerd
import Glibc
import LinuxSystem
import Logging
import MirrorPort
import Snapshotter
import Telemetry

/// The command `chunksnap watch`: docs/internals/formats/containerd.md, "The watchdog".
package struct WatchdogCommand: ParsableCommand {
    package static let configuration = CommandConfiguration(
        commandName: "chunksnap watch", abstract: "Keep containerd pulling images while chunkd is frozen or gone.",
        discussion: """
            Runs as root. The Helm chart starts it on a Kubernetes node, and chunkd-mirror.service on a host. Exit \
            status: 0 after SIGTERM or SIGINT, 1 on a fatal error, 2 for invalid options.
            """)

    @Option(help: "Directory of chunkd's sockets.")
    var runDir = "/run/chunkd"

    @Option(help: "chunkd's control socket (default: control.sock in --run-dir).")
    var controlSocket: String?

    @Option(help: "Numeric ID of chunkd's user.")
    var agentUid: UInt32

    @Option(help: "containerd's socket.")
    var containerd = "/run/containerd/containerd.sock"

    @Option(help: "The mirror's address, if containerd uses it.")
    var mirror: String?

    @Option(help: "A further address to reserve for chunkd's user. May be repeated.")
    var reserve: [String] = []

    @Flag(help: "Only reserve the ports, and end containerd's connections to the mirror while it hangs.")
    var onlyMirror = false

    @Option(help: "The directory of `chunkctl mirror derive --for-containerd`.")
    var hostsDir: String?

    @Option(help: "Seconds without chunkd after which incomplete images are forgotten.")
    var absentSeconds = UInt32(AgentWatch.defaultLimit.components.seconds)

    package init() {}

    /// Runs the program with the arguments after `watch`. Never returns.
    package static func start() -> Never {
        StandardStreams.open()
        do {
            var command = try parseAsRoot(Array(CommandLine.arguments.dropFirst(2)))
            try command.run()
        } catch {
            guard exitCode(for: error) == .validationFailure else { exit(withError: error) }
            StandardStreams.complain(fullMessage(for: error))
            Glibc.exit(2)
        }
        Glibc.exit(0)
    }

    package func validate() throws {
        if let mirror, TCPAddress(mirror) == nil {
            throw ValidationError("--mirror: expected IP:PORT or [IP]:PORT, found \(mirror)")
        }
        if let wrong = reserve.first(where: { TCPAddress($0) == nil }) {
            throw ValidationError("--reserve: expected IP:PORT or [IP]:PORT, found \(wrong)")
        }
    }

    package func run() throws {
        umask(0o077)
        signal(SIGPIPE, SIG_IGN)
        let signals = try Signals(blocking: [SIGTERM, SIGINT])
        let log = try Log()
        log.bootstrap()
        let logger = log.logger("chunkwatch")
        for address in ([mirror] + reserve).compactMap({ $0.flatMap { TCPAddress($0) } }) {
            try PortGuard(address: address, agent: agentUid, logger: logger).start()
        }
        if let address = mirror.flatMap({ TCPAddress($0) }) {
            try Thread.start("mirror") { [agentUid, hostsDir, containerd] in
                var mirror = MirrorGuard(
                    address, agent: agentUid, hostsDirectory: hostsDir, containerd: containerd, logger: logger)
                mirror.run()
            }.detach()
        }
        let absence = onlyMirror ? nil : AgentAbsence(runDirectory: runDir)
        if let absence { followAgent(absence, logger) }
        _ = try signals.wait()
        logger.info("stopping")
        log.flush()
        // Nobody would withdraw it when chunkd returns.
        absence?.withdraw()
        _exit(0)
    }

    private func followAgent(_ absence: AgentAbsence, _ logger: Logger) {
        let control: String = controlSocket ?? runDir + "/control.sock"
        let agent = AgentGuard(
            controlSocket: control, absence: absence, limit: .seconds(absentSeconds), containerd: containerd,
            logger: logger)
        let pulled = PulledImages(
            ContainerdClient(socket: containerd), report: PullReporter(controlSocket: control).send)
        let releasesPulls = mirror != nil && hostsDir != nil
        // No task ends by itself.
        _ = Task.detached { await ErrorReporter.watchdog.run(controlSocket: control) }
        _ = Task.detached { try await agent.followAgent() }
        _ = Task.detached { try await agent.tendContainerd(releasesPulls: releasesPulls) }
        _ = Task.detached {
            try await PulledImages.repeating(pulled.reportNew) {
                logger.info("cannot report new images yet", metadata: ["error": "\($0)"])
            }
        }
        _ = Task.detached { [containerd] in
            try await UnlistedImages.keepReloading(ContainerdClient(socket: containerd)) { logger.info("\($0)") }
        }
    }
}

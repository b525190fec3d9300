import ArgumentParser
import ChartPrograms
import ChunkCore
import ControlAPI
import Glibc
import Indexer
import Issuer
import LinuxSystem
import Logging
import Settings
import Telemetry

/// The `chunkd` command: reads its settings, gives up root, and runs.
package struct AgentCommand: ParsableCommand {
    package static let configuration = CommandConfiguration(
        commandName: "chunkd",
        abstract: "Fetches image chunks for chunkgate, and serves the control API and metrics.",
        discussion: """
            If started as root, it switches to gate.agentUser (or --user) and drops all capabilities. Exit status: 0 \
            after SIGTERM or SIGINT, 1 on a fatal error, 2 when the configuration or the command line is invalid. \
            SIGHUP reloads the configuration: the log lists the changed settings, and those that need a restart.

            Settings come from the configuration file and from CHUNKD_… variables. docs/reference/configuration.md \
            lists them.

            EXAMPLES:
              chunkd
              chunkd --role indexer --config /etc/chunkd/indexer/config.yaml
            """,
        version: "chunkd \(chunkdVersion)")

    enum Role: String, ExpressibleByArgument, CaseIterable {
        case node, indexer, issuer, controller

        var hasState: Bool { self == .node || self == .indexer }
    }

    @Option(
        help: """
            node; indexer: creates lazy indexes of OCI images at the request of nodes; issuer: issues certificates \
            to the pods of a Kubernetes cluster; or controller: removes the startup taints of its nodes.
            """)
    var role = Role.node

    @Option(help: ArgumentHelp("Configuration file (default: \(SettingsTable.defaultFile)).", valueName: "path"))
    var config: String?

    @Option(help: "For the issuer and the controller: the directory with the token and ca.crt for the API server.")
    var serviceAccountDir: String = "/var/run/secrets/kubernetes.io/serviceaccount"

    @Option(help: "The user to run as when started as root, instead of gate.agentUser.")
    var user: String?

    @Flag(help: "Print all settings, metrics, API routes and error codes as JSON, and exit.")
    var describe: Bool = false

    /// Collected so that the error can name the setting that was meant.
    @Argument(parsing: .allUnrecognized, help: .private)
    var unknown: [String] = []

    package init() {}

    /// Runs the program. Never returns.
    package static func start() -> Never {
        StandardStreams.open()
        do {
            var command = try parseAsRoot()
            try command.run()
        } catch {
            guard exitCode(for: error) == .validationFailure else { exit(withError: error) }
            StandardStreams.complain(fullMessage(for: error))
            Glibc.exit(2)  // the same status as for a wrong setting
        }
        Glibc.exit(0)
    }

    /// Runs to the end of the process.
    package mutating func run() throws {
        if describe {
            return print(String(decoding: try ControlJSON.encode(SelfDescription(), pretty: true), as: UTF8.self))
        }
        let loader = SettingsLoader(file: config, environment: Environment.all)
        var configuration: AgentRuntime.Configuration
        do throws(SettingsError) {
            if let argument = unknown.first { throw SettingsTable.error(forArgument: argument) }
            configuration =
                try PodEnvironment().isStandby
                ? AgentRuntime.standbyConfiguration(loader) : AgentRuntime.Configuration(loader)
        } catch {
            Self.complain("\(error)")
            throw ExitCode(SettingsError.exitCode)
        }
        if role != .node {
            configuration.settings.cluster.listen = AgentRuntime.serviceAddress(configuration.settings.cluster)
        }
        try becomeUser(user ?? configuration.settings.gate.agentUser, configuration.settings)
        signal(SIGPIPE, SIG_IGN)
        DescriptorLimit.raise()
        Heap.limitArenas()
        // These signals are blocked before the first thread starts, so that all threads inherit it.
        let signals = try Signals(blocking: [SIGTERM, SIGINT, SIGHUP])
        let settings = configuration.settings
        let log = try Log(format: settings.logFormat.lineFormat, level: settings.logLevel.level)
        log.bootstrap()
        do { try serve(configuration, loader, signals, log) } catch {
            log.logger("chunkd").critical("fatal error", metadata: ["error": "\(error)"])
            log.flush()
            throw ExitCode.failure
        }
    }

    private static func complain(_ message: String) {
        StandardStreams.complain("chunkd: \(message)")
    }

    private func becomeUser(_ name: String, _ settings: AgentSettings) throws {
        do {
            guard geteuid() == 0 else { return try Privileges.renounce() }
            guard let user = Privileges.User(named: name), user.uid != 0 else {
                Self.complain(
                    "no user \"\(name)\" to run as (or it is root): create one, or specify another with --user")
                throw ExitCode(SettingsError.exitCode)
            }
            if role.hasState {
                try Privileges.prepareDirectories(state: settings.stateDirectory, run: settings.runDirectory, for: user)
            }
            try Privileges.become(uid: user.uid, gid: user.gid)
        } catch let error as SystemError {
            Self.complain("cannot drop privileges: \(error)")
            throw ExitCode.failure
        }
    }

    // MARK: - Serving

    /// The main thread waits for signals. Everything else runs on threads of its own, none of which ever had root.
    private func serve(
        _ configuration: AgentRuntime.Configuration, _ loader: SettingsLoader,
        _ signals: borrowing Signals, _ log: Log
    ) throws {
        let (requests, reload) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        if role.hasState, try !Self.isThere(configuration.settings.stateDirectory + "/agent", signals, reload) {
            log.flush()
            return
        }
        let logger = log.logger("chunkd")
        let (run, stop): (@Sendable () async throws -> Void, () -> Void)
        var terminate: (() -> Void)?
        switch role {
        case .node:
            let enrollment: NodeEnrollment? = try NodeEnrollment(configuration.settings, logger: logger)
            let runtime: AgentRuntime = try AgentRuntime(configuration, logger: logger, enrolledName: enrollment?.name)
            Task.detached { await enrollment?.run(for: runtime) }
            let reloader = Reloader(runtime: runtime, started: configuration, loader: loader, log: log)
            Task.detached { await reloader.run(requests) }
            (run, stop) = ({ try await runtime.run() }, { runtime.stop() })
            terminate = { runtime.stopAfterHandover() }
        case .indexer:
            // It reads its configuration once.
            let settings: AgentSettings = configuration.settings
            if let enrollment = try IndexerEnrollment(settings, registries: configuration.registry, logger: logger) {
                (run, stop) = Self.stoppedByCancelling { try await enrollment.run() }
            } else {
                let runtime = try IndexerRuntime(settings, registries: configuration.registry, logger: logger)
                (run, stop) = ({ try await runtime.run() }, { runtime.stop() })
            }
        case .issuer:
            let runtime: IssuerRuntime = try IssuerRuntime(
                configuration.settings, serviceAccountDirectory: serviceAccountDir, logger: logger)
            (run, stop) = Self.stoppedByCancelling { try await runtime.run() }
        case .controller:
            let controller = try Controller(
                PodEnvironment(), serviceAccountDirectory: serviceAccountDir, logger: logger)
            let address = configuration.settings.metricsAddress.map { (host: $0.host, port: $0.port) }
            (run, stop) = Self.stoppedByCancelling { try await controller.run(address: address) }
        }
        Task.detached {
            var status: Int32 = 0
            do { try await run() } catch {
                logger.critical("fatal error", metadata: ["error": "\(error)"])
                status = 1
            }
            log.flush()
            // This is not exit(3), whose handlers would take apart objects that other threads still use.
            _exit(status)
        }
        while true {
            for signal in try signals.wait().signals {
                switch signal {
                case SIGHUP: reload.yield()
                case SIGTERM: (terminate ?? stop)()
                default: stop()
                }
            }
        }
    }

    private static func stoppedByCancelling(
        _ body: @escaping @Sendable () async throws -> Void
    ) -> (@Sendable () async throws -> Void, () -> Void) {
        let task: Task<Void, any Error> = Task.detached(operation: body)
        return ({ try await task.value }, { task.cancel() })
    }

    private static let timeout = Duration.seconds(10)

    /// Waits for chunkd's directory, which chunkgate makes for chunkd's user when it starts. Returns false when chunkd
    /// is told to stop meanwhile.
    private static func isThere(
        _ directory: String, _ signals: borrowing Signals, _ reload: AsyncStream<Void>.Continuation
    ) throws -> Bool {
        let end = ContinuousClock.now + timeout
        while true {
            do throws(SystemError) {
                try Directory.create(directory, mode: 0o700)
                return true
            } catch {
                guard ContinuousClock.now < end else {
                    throw AgentError(.state, "\(error): start chunkgate with --agent-user, or create it for this user")
                }
            }
            for signal in try signals.wait(milliseconds: 100).signals {
                guard signal == SIGHUP else { return false }
                reload.yield()
            }
        }
    }
}

extension AgentSettings.LogLevel {
    /// The level of swift-log, which has the same names.
    var level: Logger.Level { Logger.Level(rawValue: rawValue) ?? .info }
}

extension AgentSettings.LogFormat {
    var lineFormat: LogLineFormat? {
        switch self {
        case .auto: nil
        case .text: .text
        case .json: .json
        }
    }
}

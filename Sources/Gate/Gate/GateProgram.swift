import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// chunkgate's programs in one binary: the supervisor, its child the worker, and the worker's `CopyUpProgram`.
package enum GateProgram {
    private enum ExitStatus {
        static let failed: Int32 = 1
        static let usage: Int32 = 2
    }

    /// Runs the program. It ends without the handlers of exit(3), which free libcrypto while other threads verify chunks.
    package static func start() -> Never {
        let status = main(CommandLine.arguments)
        fflush(nil)
        _exit(status)
    }

    private static func main(_ arguments: [String]) -> Int32 {
        StandardStreams.open()
        Libcrypto.ignoreHostConfiguration()
        let arguments = Array(arguments.dropFirst())
        var environment = Environment.all
        if let version = environment[SupervisorProtocol.variable] {
            return work(arguments, environment, supervisorVersion: Int(version) ?? 1)
        }
        if environment[CopyUpProgram.variable] != nil {
            do throws(SystemError) { try CopyUpProgram.run(arguments) } catch {
                complain("\(error)")
                return ExitStatus.failed
            }
            return 0
        }
        var options: GateOptions
        switch GateOptions.parse(arguments, environment: environment) {
        case .help:
            print(GateOptions.help)
            return 0
        case .version:
            print("chunkgate \(chunkdVersion)")
            return 0
        case .usage(let message):
            complain("\(message). See chunkgate --help")
            // Readers may wait for the groups that an earlier supervisor left with the service manager, so this
            // supervisor must start.
            guard ServiceManager.hasHandedOver(environment) else { return ExitStatus.usage }
            options = GateOptions.parseLeniently(arguments, environment: environment).options
        case .run(let read): options = read
        }
        do throws(SystemError) {
            environment.merge(GateOptions.variables(arguments)) { $1 }
            options.stateDirectory = Directory.resolved(options.stateDirectory)
            return try keep(options, environment)
        } catch {
            complain("\(error)")
            return ExitStatus.failed
        }
    }

    private static func complain(_ message: String) {
        StandardStreams.complain("chunkgate: \(message)")
    }

    // MARK: Worker

    /// Runs a worker. It never returns 0 or 2 by accident, since supervisors of earlier releases would end then, and
    /// the groups with them.
    private static func work(
        _ arguments: [String], _ environment: [String: String], supervisorVersion: Int
    ) -> Int32 {
        var (options, refused) = GateOptions.parseLeniently(arguments, environment: environment)
        options.stateDirectory = Directory.resolved(options.stateDirectory)
        // The supervisor may be of another release. Its options that this release does not know are ignored.
        for message in refused { complain("\(message): ignored") }
        do {
            return try Worker.run(options, supervisorVersion: supervisorVersion)
        } catch {
            complain("\(error)")
            return ExitStatus.failed
        }
    }

    // MARK: Supervisor

    private static func keep(
        _ options: GateOptions, _ environment: [String: String]
    ) throws(SystemError) -> Int32 {
        guard geteuid() == 0 else {
            complain("must run as root: it marks files and mounts")
            return ExitStatus.failed
        }
        // Signals are blocked before any thread starts, so that all threads inherit it.
        Signals.blockAll()
        // The parent process may have ignored SIGCHLD. Then the kernel would not report that a worker ended, nor how.
        signal(SIGCHLD, SIG_DFL)
        let log = try GateLog(options.logFormat)
        log.bootstrap()
        var manager = try ServiceManager(environment: environment)
        let lock: File?
        do throws(SystemError) { lock = try StateLock.take(options.stateDirectory) } catch {
            // With the groups of an earlier supervisor, this is the only gate of its unit. So it goes on without the
            // lock if the disk has failed since.
            guard ServiceManager.hasHandedOver(environment), error.errno != EBUSY else { throw error }
            complain("\(error)")
            lock = nil
        }
        let socket = options.runDirectory + "/gate.sock"
        if !ServiceManager.hasHandedOver(environment), PacketSocket.isServed(path: socket) {
            throw SystemError(
                EBUSY, "another chunkgate serves \(socket), stop it or choose another --run-dir")
        }
        raiseDescriptorLimit()
        do throws(SystemError) { try ProgramText.lock() } catch {
            log.log(
                .warning, "keeper: its program is not locked in memory: raise LimitMEMLOCK= of the unit",
                ["error": "\(error)"])
        }
        var variables = workerEnvironment(environment)
        if ServiceManager.hasHandedOver(environment) || manager?.keepsDescriptors() == true {
            variables[SupervisorProtocol.storeVariable] = "1"
        }
        var supervisor = GateSupervisor(
            stateDirectory: options.stateDirectory, kept: KeptFiles(manager, lock: lock),
            starter: try WorkerStarter(environment: variables),
            denyAfterMilliseconds: options.agentAwayDeadlineMilliseconds,
            signals: try Signals(blocking: [SIGTERM, SIGINT, SIGHUP, SIGCHLD]), log: log)
        defer { log.flush() }
        return supervisor.run()
    }

    /// The environment of a worker. It gets all options as variables, even those that were given as flags. It gets
    /// none of OpenSSL's: libcrypto reads OPENSSL_ia32cap before `main`, and would use instructions that the CPU lacks.
    private static func workerEnvironment(_ own: [String: String]) -> [String: String] {
        var environment = own.filter { name, _ in
            !name.hasPrefix("LISTEN_") && !name.hasPrefix("OPENSSL_") && name != "NOTIFY_SOCKET"
        }
        environment[SupervisorProtocol.variable] = "\(SupervisorProtocol.version)"
        return environment
    }

    /// Limit of open descriptors in a working process: 4 for each of 8,160 blobs, and as many for blocked readers. It
    /// is not higher where the system allows more, since a successor denies every number in every group before it
    /// answers (`EventLoop.takeOver`).
    private static let maxDescriptors: rlim_t = 65_536

    /// Raises the limit of open descriptors. Every blocked reader holds one, and without a free one a read is denied
    /// (docs/internals/kernel.md, law 11).
    private static func raiseDescriptorLimit() {
        let hard = rlim_t(DescriptorLimit.hard)
        var raised = rlimit(rlim_cur: maxDescriptors, rlim_max: max(hard, maxDescriptors))
        if setrlimit(descriptors, &raised) == 0 { return }
        // Without CAP_SYS_RESOURCE the hard limit cannot be raised.
        raised = rlimit(rlim_cur: min(hard, maxDescriptors), rlim_max: hard)
        setrlimit(descriptors, &raised)
    }

    private static let descriptors = __rlimit_resource_t(RLIMIT_NOFILE.rawValue)
}

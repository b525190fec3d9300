import Glibc
import LinuxSystem
import ReadInterception

/// The parent process: it holds descriptors for its child, the worker, and starts the worker again when it dies.
///
/// As long as it lives the fanotify groups live, so no reader is let through unanswered (docs/internals/kernel.md, laws 3 and 4).
/// So it ends only when a worker has said that no mount needs them. docs/internals/architecture.md, "Supervisor".
struct GateSupervisor: ~Copyable {
    private var kept: KeptFiles
    private var starter: WorkerStarter
    private var denial: SupervisorDenial
    private var worker: StartedWorker?
    private let stateDirectory: String
    /// Whether images may be mounted: a worker was ready, or an earlier supervisor has left groups.
    private var hasServed: Bool
    /// A signal to stop that came while there was no worker.
    private var signalLeft: Int32?
    private let signals: Signals
    private var log: SupervisorLog
    private let errors = SupervisorErrors(
        file: tolerating("keeper: cannot publish its error count") { try File.memory(name: "error-count") })

    init(
        stateDirectory: String, kept: KeptFiles, starter: WorkerStarter, denyAfterMilliseconds: Int,
        signals: consuming Signals, log: GateLog
    ) {
        self.stateDirectory = stateDirectory
        hasServed = !kept.engine.isEmpty
        self.kept = kept
        self.starter = starter
        denial = SupervisorDenial(afterMilliseconds: denyAfterMilliseconds)
        self.signals = signals
        self.log = SupervisorLog(log)
        for file in kept.groups + kept.requestChannels.map(\.requests) { Denial.setBlocking(true, file) }
    }

    /// Runs workers until one releases this process; returns its exit status.
    mutating func run() -> Int32 {
        while true {
            if worker == nil && starter.milliseconds == 0 {
                start()
                if worker == nil && kept.engine.isEmpty { return 1 }
            }
            wait()
            if let worker, worker.silentMilliseconds == 0 { kill(worker.pid, SIGKILL) }
            if let status = reap() { return status }
            if signalLeft != nil, worker == nil, !hasServed, !isAnythingMounted { return 1 }
            if worker?.ownsEvents != true {
                let denied = denial.run(kept)
                if denied > 0 {
                    log.say(.error, "keeper: reads denied: no worker process is ready", ["reads": "\(denied)"])
                }
            }
        }
    }

    /// Whether an image is mounted; true also when the mount table cannot be read.
    private var isAnythingMounted: Bool {
        let images = stateDirectory + "/gate/images/"
        let mounts: [MountEntry]? = tolerating("keeper: cannot read the mount table") { try MountEntry.all() }
        return mounts?.contains { $0.mountPoint.hasPrefix(images) } ?? true
    }

    private mutating func start() {
        do throws(SystemError) {
            worker = try starter.start()
            if let signalLeft { take(signalLeft) }
            signalLeft = nil
        } catch {
            ended("\(error)", cameUp: false, wasReplaced: false)
        }
    }

    /// Waits for the worker, for a signal or until the next task is due.
    private mutating func wait() {
        let times = [
            worker == nil ? starter.milliseconds : worker?.silentMilliseconds,
            worker?.ownsEvents == true ? nil : denial.milliseconds,
            kept.tellManager(),
            worker?.lookMilliseconds ?? StartedWorker.lookEvery,
        ]
        errors.publish(ToleratedErrors.count)
        do throws(SystemError) {
            let ready = try signals.wait(
                alsoFor: worker?.socket?.file, milliseconds: times.compactMap { $0 }.min().map(Int32.init) ?? -1)
            if ready.signals.isEmpty && !ready.file { worker?.look() }
            if ready.file { receive() }
            for signal in ready.signals { take(signal) }
        } catch {
            // The kernel is short of memory. This passes.
            ToleratedErrors.note("keeper: cannot wait for the worker", error)
            usleep(10_000)
        }
    }

    private mutating func take(_ signal: Int32) {
        switch signal {
        case SIGCHLD: return
        case SIGHUP:
            starter.takeUpDisk()
            guard let worker else { return }
            self.worker?.wasEvictionRequested = true
            // A worker that has not come up does not handle SIGHUP yet, and maybe never will, so it is killed.
            kill(worker.pid, worker.ownsEvents || kept.engine.isEmpty ? SIGHUP : SIGKILL)
        default:
            guard let worker else {
                signalLeft = signal
                return
            }
            self.worker?.wasStopRequested = true
            kill(worker.pid, signal)
        }
    }

    // MARK: The worker's end

    /// Handles the end of the worker. Returns an exit status if this process may end too.
    private mutating func reap() -> Int32? {
        guard let status = endOfWorker() else { return nil }
        // The worker's last messages must not be lost: it relied on them from the moment they were sent.
        while worker?.socket != nil { receive() }
        guard let worker else { return nil }
        self.worker = nil
        if worker.isReleasing { return 0 }
        if kept.engine.isEmpty { return 1 }
        let cameUp = worker.isReady
        if worker.wasStopRequested, !cameUp { signalLeft = SIGTERM }
        denial.workerEnded(wasReady: cameUp, hadGroups: worker.hasGroups)
        let how = status & 0x7F == 0 ? "status \(status >> 8 & 0xFF)" : "signal \(status & 0x7F)"
        ended(worker.failure.map { "\($0)" } ?? how, cameUp: cameUp, wasReplaced: worker.wasEvictionRequested)
        return nil
    }

    /// The worker's status as waitpid(2) gives it; nil while it lives.
    private mutating func endOfWorker() -> Int32? {
        var status: Int32 = 0
        while true {
            let pid = waitpid(-1, &status, WNOHANG | WUNTRACED)
            // Any other child is a worker that was given up before.
            if pid > 0 && pid != worker?.pid { continue }
            if pid > 0 && status & 0xFF == 0x7F {
                // While the worker is stopped, every reader waits, even for resident data, and no deadline ends that.
                log.say(.warning, "keeper: the worker process was stopped: resuming it")
                kill(pid, SIGCONT)
                continue
            }
            if pid > 0 { return status }
            return worker?.isStuckInItsEnd == true ? SIGKILL : nil
        }
    }

    private mutating func ended(_ how: String, cameUp: Bool, wasReplaced: Bool) {
        let isOther = starter.ended(cameUp: cameUp, wasReplaced: wasReplaced)
        if !wasReplaced {
            log.say(.error, "keeper: the worker process \(cameUp ? "ended" : "did not start")", ["how": how])
        }
        if isOther {
            log.say(
                .error,
                starter.usesOwn
                    ? "keeper: the program on disk fails to start: running the one this process was started with"
                    : "keeper: trying the program on disk again")
        }
    }

    // MARK: Messages

    private mutating func receive() {
        guard let socket = worker?.socket else { return }
        let message = tolerating("keeper: cannot receive from the worker", expecting: [ECONNRESET, EAGAIN]) {
            try socket.receive(limit: SupervisorProtocol.maxName + 2, maxDescriptors: 1)
        }
        guard let message else {
            // The worker closed its end, or sent a message that is not allowed.
            worker?.hangUp()
            return
        }
        worker?.hasSpoken = true
        if let answer = carryOut(message, on: socket) { reply(answer, nil, on: socket) }
    }

    /// Carries out a message. Returns the answer; nil if it has been sent already or none is needed.
    private mutating func carryOut(_ message: PacketSocket.Message, on socket: PacketSocket) -> String? {
        let text = String(decoding: message.bytes, as: UTF8.self)
        let name = String(text.dropFirst())
        switch text {
        case SupervisorProtocol.hello: break
        case SupervisorProtocol.ready:
            worker?.isReady = true
            hasServed = true
            denial.workerIsReady()
        case SupervisorProtocol.release: worker?.isReleasing = true
        default:
            switch text.first {
            case "S":
                guard let file = message.descriptors.first, kept.store(name, file) else {
                    return SupervisorProtocol.refused
                }
            case "D": kept.drop(name)
            case "G":
                let found = name == SupervisorErrors.name ? errors.file : kept[name]
                reply(found == nil ? SupervisorProtocol.refused : "F" + name, found, on: socket)
                return nil
            case "A":
                worker?.hasGroups = true
                for (name, file) in kept.files { reply("F" + name, file, on: socket) }
                reply("E", nil, on: socket)
                return nil
            case "!": worker?.failure = SystemError(Int32(message.bytes.last ?? 0), "run the program")
            default: return nil
            }
        }
        return SupervisorProtocol.done
    }

    private mutating func reply(_ text: String, _ file: File?, on socket: PacketSocket) {
        guard worker?.socket != nil else { return }
        do throws(SystemError) {
            try socket.send(Array(text.utf8), descriptors: file.map { [$0] } ?? [])
        } catch {
            // The worker is gone or stuck. It cannot go on without the socket, and SIGCHLD reports its end.
            worker?.hangUp()
        }
    }
}

/// The supervisor's log lines. They go through a separate thread, so that a blocked sink cannot hold up the supervisor.
/// Their number is limited, since a node that cannot start its worker tries again and again.
private struct SupervisorLog {
    private let log: GateLog
    private var minute = 0
    private var lines = 0
    private static let maxLinesPerMinute = 10

    init(_ log: GateLog) { self.log = log }

    mutating func say(_ level: GateLog.Level, _ message: String, _ fields: KeyValuePairs<String, String> = [:]) {
        let now = Int(Monotonic.now.nanoseconds / 60_000_000_000)
        if now != minute { (minute, lines) = (now, 0) }
        lines += 1
        if lines <= Self.maxLinesPerMinute { log.log(level, message, fields) }
    }
}

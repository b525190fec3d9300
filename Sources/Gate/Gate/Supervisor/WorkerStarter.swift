import Glibc
import LinuxSystem

/// A worker that the supervisor started, and what the supervisor knows of it.
struct StartedWorker {
    let pid: pid_t
    let started = Monotonic.now
    /// Our end of the pair; nil once it is of no use any more.
    fileprivate(set) var socket: PacketSocket?
    var hasSpoken = false
    var isReady = false
    /// The worker has said that no mount needs the groups. Its exit status is no proof, since any program could have it.
    var isReleasing = false
    /// The worker was given the groups, so it may have read events.
    var hasGroups = false
    var wasStopRequested = false
    var wasEvictionRequested = false
    /// The error that kept its program from running.
    var failure: SystemError?

    /// Closes our end. Swift 6.3 never frees the old value for `worker?.socket = nil` in a type that cannot be copied.
    mutating func hangUp() { socket = nil }

    /// Milliseconds within which a worker must send its first message. Three silent programs in a row are given up
    /// within 90 s, before the first reads are denied.
    private static let maxSilence = 30_000

    /// Milliseconds left for the first message; nil when it has come.
    var silentMilliseconds: Int? {
        hasSpoken ? nil : started.adding(milliseconds: Self.maxSilence).milliseconds(since: .now)
    }

    /// Milliseconds between two checks whether the worker is stuck while it ends.
    static let lookEvery = 5000
    /// Checks come sooner once the worker's socket is closed, since no thread has its descriptors any more.
    var lookMilliseconds: Int { socket == nil ? 100 : Self.lookEvery }
    var endBegan: Monotonic?

    /// Whether the worker was killed and cannot end, because one of its threads waits for a disk that does not answer,
    /// or for an answer of the next worker. None of its code will run again, and there is no SIGCHLD.
    var isStuckInItsEnd: Bool { endBegan.map { Monotonic.now.milliseconds(since: $0) >= lookMilliseconds } ?? false }

    mutating func look() {
        // The line is `PID (NAME) STATE …`. The process id is free only when all threads are gone.
        let stat = (try? File(path: "/proc/\(pid)/stat", flags: O_RDONLY).bytes(at: 0, count: 512)) ?? []
        let fields = stat.split(separator: UInt8(ascii: ")")).last?.split(separator: UInt8(ascii: " ")) ?? []
        let isEnding = fields.first == [UInt8(ascii: "Z")]
        endBegan = isEnding ? endBegan ?? .now : nil
    }

    /// Whether the worker may read or answer events, now or later.
    var ownsEvents: Bool { hasGroups && isReady }
}

/// Starts workers. The program on disk may be gone or replaced by one that does not work. When it fails to come up a
/// few times, the supervisor's own program is started instead, which is known to work.
struct WorkerStarter {
    private let disk: StartableProgram
    /// The program this process runs; it can be started although its file is gone.
    private let own: StartableProgram
    /// Whether `own` is started.
    private(set) var usesOwn = false
    /// Failed starts in a row, of the program in use.
    private var failures = 0
    private var ends: [Monotonic] = []
    private var next = Monotonic.now

    private static let maxFailures = 3
    /// Workers that ended within the last so many milliseconds slow further starts down.
    private static let memory = 10_000
    private static let longestPause = 1000
    /// A worker that does not read an answer within this time is stuck.
    private static let sendTimeoutSeconds = 10

    init(environment: [String: String]) throws(SystemError) {
        let arguments = ["chunkgate"]
        own = try StartableProgram(
            File(path: "/proc/self/exe", flags: O_RDONLY), arguments: arguments, environment: environment)
        disk = StartableProgram(path: try Self.installedPath(), arguments: arguments, environment: environment)
    }

    /// The path from which this process was started. Another program may be there by now.
    private static func installedPath() throws(SystemError) -> String {
        var buffer = [CChar](repeating: 0, count: Int(PATH_MAX))
        let count = try retrying("readlink", "/proc/self/exe") { readlink("/proc/self/exe", &buffer, buffer.count) }
        let shown = String(decoding: buffer[..<count].map { UInt8(bitPattern: $0) }, as: UTF8.self)
        let gone = " (deleted)"
        return shown.hasSuffix(gone) ? String(shown.dropLast(gone.count)) : shown
    }

    /// Milliseconds until the next start.
    var milliseconds: Int { next.milliseconds(since: .now) }

    mutating func start() throws(SystemError) -> StartedWorker {
        let (mine, theirs) = try PacketSocket.pair()
        try mine.setSendTimeout(seconds: Self.sendTimeoutSeconds)
        // Messages are received only when they have arrived. The timeout is for a program that left its end of the pair
        // to other processes.
        try mine.setReceiveTimeout(seconds: 1)
        // The worker unblocks these signals when it is ready for them.
        let child = try (usesOwn ? own : disk).start(end: theirs, blocking: [SIGTERM, SIGINT, SIGHUP, SIGCHLD])
        return StartedWorker(pid: child, socket: mine)
    }

    /// Notes that a worker ended or could not be started; true when the other program is next.
    mutating func ended(cameUp: Bool, wasReplaced: Bool) -> Bool {
        next = .now
        if wasReplaced { return false }
        let now = Monotonic.now
        ends = ends.filter { now.milliseconds(since: $0) < Self.memory } + [now]
        if ends.count > 3 { next = now.adding(milliseconds: min(100 * (ends.count - 3), Self.longestPause)) }
        failures = cameUp ? 0 : failures + 1
        guard failures == Self.maxFailures else { return false }
        failures = 0
        usesOwn.toggle()
        return true
    }

    /// Returns to the program on disk.
    mutating func takeUpDisk() {
        usesOwn = false
        failures = 0
        next = .now
    }
}

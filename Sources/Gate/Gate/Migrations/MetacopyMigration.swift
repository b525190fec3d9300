import CLinux
import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Migrates the snapshots that release 0.5.0 mounted with `metacopy=on`: docs/internals/formats/containerd.md,
/// "Snapshots of 0.5.0". Their directories can have files without data, and directories whose content is elsewhere.
/// Thread-safe.
final class MetacopyMigration: Sendable {
    /// An attribute of `snapshots/ID`, which says that an ordinary overlay shows all of that snapshot.
    private static let mark: String = "trusted.chunkd.plain"
    /// Time limits of one request. containerd holds a lock during the short one, and chunksnap waits for 120 s.
    private static let milliseconds: (short: Int, long: Int) = (3000, 60_000)

    private let root: String
    private let links: LayerLinks
    private let log: GateLog
    private let jobs = SerialQueues<UInt64>("migrations", threads: 16, capacity: 256)
    /// By snapshot: held while it is examined or changed.
    private let changing = KeyLocks<UInt64>()
    /// By snapshot: until when containerd may still mount it with `metacopy`.
    private let promised = Mutex<[UInt64: Monotonic]>([:])

    init(_ directory: StoreDirectory, log: GateLog) {
        root = directory.root
        links = LayerLinks(directory)
        self.log = log
    }

    func start() throws(SystemError) { try jobs.start() }

    /// Notes that a snapshot needs no migration. Without the note, it is examined again.
    static func markPlain(_ directory: File) {
        tolerating("cannot mark a snapshot", expecting: [ENOSPC, EDQUOT, EOPNOTSUPP]) {
            try directory.setAttribute(named: mark, [])
        }
    }

    /// Has every snapshot examined again, since 0.5.0 may have mounted it after a rollback.
    func forgetMarks() {
        let names: [String] =
            tolerating("cannot list snapshots") { try StoreFiles.names(in: root + "/snapshots") } ?? []
        for id in names.compactMap({ UInt64($0) }) { tolerating("cannot unmark a snapshot") { try unmark(id) } }
    }

    /// Answers a `migrateSnapshots` request; false when too many wait.
    func take(_ stack: GateProtocol.Stack, mayWait: Bool, _ answer: @escaping SnapshotAnswer) -> Bool {
        guard let top: UInt64 = stack.lowers.first, !unexamined(in: stack).isEmpty else {
            answer(.done(0))
            return true
        }
        let end: Monotonic = .now.adding(milliseconds: mayWait ? Self.milliseconds.long : Self.milliseconds.short)
        return jobs.add(top) { [self] _ in
            do throws(SystemError) {
                for position in unexamined(in: stack).reversed() {
                    let below = GateProtocol.Stack(lowers: Array(stack.lowers[(position + 1)...]), image: stack.image)
                    try migrate(stack.lowers[position], above: below, until: end)
                }
                return answer(.done(0))
            } catch {
                let reason: String = [EBUSY, EIO, ETIMEDOUT].contains(error.errno) ? error.subject : "\(error)"
                let fields: KeyValuePairs<String, String> = ["snapshot": "\(top)", "reason": reason]
                log.log(error.errno == EBUSY ? .info : .warning, "a snapshot keeps metacopy", fields)
            }
            promised.withLock { promised in
                promised = promised.filter { $0.value > .now }
                promised[top] = .now.adding(milliseconds: LayerMounts.promiseMilliseconds)
            }
            do throws(SystemError) { try unmark(top) } catch { return answer(.refused(error.errno, "\(error)")) }
            answer(.done(1))
        }
    }

    private func path(_ id: UInt64) -> String { "\(root)/snapshots/\(id)" }

    private func isMarked(_ id: UInt64) -> Bool { clinux_get_attribute(path(id), Self.mark, nil, 0) >= 0 }

    private func unmark(_ id: UInt64) throws(SystemError) {
        guard isMarked(id) else { return }
        let directory: File = try Directory.open(path(id))
        try retrying("fremovexattr", path(id)) { clinux_remove_file_attribute(directory.descriptor, Self.mark) }
        try directory.sync()
    }

    /// The positions of the directories without a mark. Only those above a mounted layer or image ever had `metacopy`.
    private func unexamined(in stack: GateProtocol.Stack) -> [Int] {
        let isLayer: [Bool] = stack.lowers.map { links.image(of: $0) != nil }
        let lowest: Int = stack.image != nil ? isLayer.count : isLayer.lastIndex(of: true) ?? 0
        return (0..<lowest).filter { !isLayer[$0] && !isMarked(stack.lowers[$0]) }
    }

    /// Throws the reason if the snapshot still needs `metacopy`. What was copied until then stays.
    private func migrate(_ id: UInt64, above stack: GateProtocol.Stack, until end: Monotonic) throws(SystemError) {
        try changing.withLocks([id]) { () throws(SystemError) in
            if isMarked(id) { return }
            let upper: String = "upperdir=\(path(id))/fs"
            if let options = try MountEntry.overlays(below: root).first(where: { $0.contains(upper[...]) }) {
                guard options.contains("metacopy=on") else { return }
                throw SystemError(EBUSY, "migrate snapshot \(id)", "its container is running")
            }
            // Most have nothing to copy, and then need no overlay.
            do throws(SystemError) { try run([path(id) + "/fs"], until: end) } catch  where error.errno == EIO {
                try copyUp(id, above: stack, until: end)
            }
            guard promised.withLock({ $0[id] }).map({ $0 < .now }) ?? true else { return }
            Self.markPlain(try Directory.open(path(id)))
        }
    }

    /// The overlay is where a view would be, so that the next worker removes it if this one is killed.
    private func copyUp(_ id: UInt64, above stack: GateProtocol.Stack, until end: Monotonic) throws(SystemError) {
        let (base, merged): (String, String) = ("\(root)/views/\(id)", "\(root)/views/\(id)/fs")
        for directory in [base, merged] { try Directory.create(directory, mode: 0o700) }
        defer { try? Directory.removeFlat(base) }
        let options: [String] = [
            "index=off", "xino=on", "metacopy=on", "upperdir=snapshots/\(id)/fs", "workdir=snapshots/\(id)/work",
            "lowerdir=" + links.lowerDirectories(of: stack),
        ]
        try Mount.overlay(options, isWritable: true, relativeTo: root, at: merged)
        defer { try? Thread.aside { () throws(SystemError) in try Mount.unmount(merged, lazily: true) } }
        try run([path(id) + "/fs", merged], until: end)
        log.log(.info, "snapshot migrated", ["snapshot": "\(id)"])
    }

    /// Runs `CopyUpProgram`, aside, so that it inherits no descriptor. EIO if it fails.
    private func run(_ arguments: [String], until end: Monotonic) throws(SystemError) {
        let timeout: Duration = .milliseconds(end > .now ? end.milliseconds(since: .now) : 0)
        let capture: ProgramRunner.Capture = try Thread.aside { () throws(SystemError) in
            var runner = ProgramRunner(timeout: timeout, maxOutput: 0)
            runner.environment = [CopyUpProgram.variable + "=1"]
            return try runner.run(["/proc/self/exe"] + arguments, name: "chunkgate")
        }
        guard capture.status != 0 else { return }
        let reason = String(decoding: capture.errors.prefix(512).dropLast(), as: UTF8.self)
        throw capture.isTimedOut
            ? SystemError(ETIMEDOUT, "copy up", "its files are not all copied yet")
            : SystemError(EIO, "copy up", reason)
    }
}

import Glibc
import LinuxSystem

/// A mounted file system on a disk with a volatile, tearing write cache. Its power can be cut, and its reads and writes
/// can be made to fail. The disk is a program of ours behind FUSE and a loop device, so that the kernel's own block
/// layer, file system and journal see real errors.
///
/// Call `remove` when its users have ended. The release of the last reference does the same, as far as it then can.
package final class FaultyDisk: Sendable {
    /// The operations that fail with EIO. `write` also means flushes.
    package enum Fault: String, CaseIterable, Sendable { case read, write }

    /// The place of the file system's journal. With a journal on a healthy disk, only writes of file data fail, so ext4
    /// stays writable.
    package enum Journal: Sendable { case inside, onHealthyDisk }

    /// The state of the disk when the power was cut.
    package struct Cut: Sendable {
        /// Writes and flushes carried out since `cutPower`.
        package let commands: Int
        /// Number of sectors written and not flushed, and how many of them reached the medium.
        package let unflushedSectors: Int
        package let keptSectors: Int
    }

    /// The mount point of the file system.
    package let path: String
    private let scratch: ScratchDirectory
    private let seed: UInt64
    /// The loop device of a separate journal, until it is detached. Another test may then get its number.
    private let journal = Monitor<String?>(nil)
    private let program: Monitor<ProcessFixture?>

    private var medium: String { scratch.appending("medium") }
    private var file: String { scratch.appending("disk") }
    private var control: String { scratch.appending("control") }
    private var recording: String { scratch.appending("recording") }
    private let isRecording: Bool

    /// Makes and mounts a file system. `seed` decides which sectors survive a power cut. With `isRecording` every write
    /// is recorded for `endRecording`, and the disk has no faults.
    package init(
        _ kind: LoopFileSystem.Kind, size: Int = 0, seed: UInt64 = 1, journal where: Journal = .inside,
        isRecording: Bool = false, in parent: String = "/var/tmp"
    ) throws {
        self.seed = seed
        self.isRecording = isRecording
        scratch = try ScratchDirectory("disk-\(kind.rawValue)", in: parent)
        path = try scratch.makeDirectory("mounted")
        _ = try scratch.makeDirectory("control")
        let medium = scratch.appending("medium")
        try File(path: medium, flags: O_CREAT | O_RDWR).truncate(to: UInt64(max(size, kind.smallestSize)))
        _ = try File(path: scratch.appending("disk"), flags: O_CREAT | O_RDWR)
        var arguments = kind.quietly
        switch `where` {
        case .inside: break
        case .onHealthyDisk:
            let device = try Self.makeJournal(scratch.appending("journal"))
            journal.update { $0 = device }
            arguments += ["-b", "4096", "-J", "device=\(device)"]
        }
        program = Monitor(nil)
        do {
            try Command("mkfs." + kind.rawValue, arguments + [medium]).require()
            if isRecording { try Command.run("cp", "--sparse=always", medium, scratch.appending("before")) }
            try start()
        } catch {
            remove()
            throw error
        }
    }

    deinit { remove() }

    private static func makeJournal(_ image: String) throws -> String {
        try File(path: image, flags: O_CREAT | O_RDWR).truncate(to: 8 << 20)
        let device = try Command.run("losetup", "--find", "--show", image).split(separator: "\n").first
        guard let device else { throw FixtureError("losetup names no device") }
        try Command.run("mkfs.ext4", "-q", "-F", "-b", "4096", "-O", "journal_dev", String(device))
        return String(device)
    }

    private func start() throws {
        let log = scratch.appending("program.log")
        let started = try ProcessFixture(
            ["python3", "-c", faultyDiskProgram, medium, file, control, "\(seed)"] + (isRecording ? [recording] : []),
            logFile: log)
        program.update { $0 = started }
        let ready = try Wait.until(.seconds(20)) {
            try started.poll() != nil || MountEntry.all().contains { $0.mountPoint == file }
        }
        guard ready, started.poll() == nil else { throw FixtureError("the disk does not start: \(started.log)") }
        let options = "loop" + (journal.withLock { $0 }.map { ",journal_path=\($0)" } ?? "")
        try Command.run("mount", "-o", options, file, path)
    }

    // MARK: Faults

    /// Lets these operations fail from now on. All others succeed.
    package func fail(_ faults: Set<Fault>) throws(SystemError) {
        try set("fail", faults.map(\.rawValue).sorted().joined(separator: " "))
    }

    /// Lets the next write fail with EIO, and delays the one after it, so that the kernel has noted the error by then.
    /// Once per disk.
    package func failNextWrite() throws(SystemError) { try set("lose", "1") }

    /// Stops all answers until `resume`. Every user of the disk waits.
    package func pause() { program.withLock { $0 }?.signal(SIGSTOP) }

    package func resume() { program.withLock { $0 }?.signal(SIGCONT) }

    /// Cuts the power after this many writes and flushes, as soon as there is something unflushed to lose. With 0 it is
    /// cut at the next one.
    package func cutPower(after commands: Int = 0) throws(SystemError) { try set("power", "\(commands)") }

    /// The state when the power was cut; nil while it is on. Without writes the cut is not noticed.
    package var cut: Cut? {
        let words = TemporaryDirectory.text(of: control + "/off").split(separator: " ").compactMap { Int($0) }
        guard words.count == 3 else { return nil }
        return Cut(commands: words[0], unflushedSectors: words[1], keptSectors: words[2])
    }

    private func set(_ name: String, _ value: String) throws(SystemError) {
        try Directory.replaceFile(control + "/" + name, Array(value.utf8))
    }

    /// Unmounts and mounts again. After a power cut the power is back, and the medium has what survived.
    package func remount() throws {
        try Command.run("umount", path)
        try stop()
        for name in try Directory.names(control) { unlink(control + "/" + name) }
        try start()
    }

    // MARK: Recording

    /// Bytes of the recording so far. They are a point in time, as in `DiskRecording`.
    package func recordedBytes() throws(SystemError) -> UInt64 { try File(path: recording, flags: O_RDONLY).size() }

    /// Unmounts the disk, whose users have ended, and returns the recording of all writes. The recording needs this
    /// disk's files.
    package func endRecording() throws -> DiskRecording {
        guard Wait.until(.seconds(20), { umount2(path, 0) == 0 }) else {
            throw FixtureError("the file system at \(path) is still in use")
        }
        try stop()
        return try DiskRecording(recording, of: scratch.appending("before"))
    }

    // MARK: Removal

    /// Ends the disk's program. This is done after the unmount, since only then the loop device releases its file.
    private func stop() throws {
        let file = file
        guard Wait.until(.seconds(20), { umount2(file, 0) == 0 || errno == EINVAL }) else {
            throw FixtureError("the disk at \(file) is still in use")
        }
        program.update { program in
            program?.stop()
            program = nil
        }
    }

    /// Unmounts and removes everything. Call it when all users of its files have ended.
    package func remove() {
        ScratchDirectory.unmountAll(beneath: path)
        if (try? stop()) == nil { umount2(file, Int32(MNT_DETACH)) }
        program.withLock { $0 }?.stop()
        if let device = journal.update({ $0.take() }) { _ = try? Command("losetup", ["--detach", device]).run() }
    }
}

import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Removed trees that wait to be deleted, in a directory of their own. A separate thread deletes them, since a
/// container may have left millions of files. Trees that are left at a stop are deleted after the next start.
final class SnapshotTrash: Sendable {
    private let path: String
    private let counters: GateCounters
    private let log: GateLog
    private let lane = WorkerPool("snapshot-trash", threads: 1...1, capacity: 1 << 16)
    private let next = Atomic<UInt64>(0)
    /// Whether directories were moved to the top. They take no places in the queue, which one tree could fill otherwise.
    private let hasMoved = Atomic(false)
    /// Prefix of the names that this process gives. It differs from those of earlier processes.
    private let prefix: String

    /// The directory is opened for each use, since a disk that failed may work again.
    init(_ path: String, counters: GateCounters, log: GateLog) {
        (self.path, self.counters, self.log) = (path, counters, log)
        prefix = "\(WallClock.nanoseconds)."
    }

    private func opened() throws(SystemError) -> File { try Directory.open(path) }

    func start() throws(SystemError) {
        // A tree that is removed meanwhile may be found here and again in the queue. The second time it is gone
        // already.
        queue { [self] in deleteAll() }
        try lane.start()
    }

    /// Number of trees that wait.
    var count: Int { lane.count }

    /// Calls `body` when the trees that wait now are deleted; false when too many wait.
    func afterDeletion(_ body: @escaping @Sendable () -> Void) -> Bool { lane.add(body) }

    /// Moves a tree here at once, to be deleted later; false when there is none.
    func take(_ name: String, from parent: File) throws(SystemError) -> Bool {
        guard lane.hasRoom else {
            throw SystemError(EAGAIN, "remove snapshot", "\(lane.count) are waiting to be deleted")
        }
        let place = place()
        let directory = try opened()
        do throws(SystemError) {
            try retrying("renameat", name) { renameat(parent.descriptor, name, directory.descriptor, place) }
        } catch  where error.errno == ENOENT { return false } catch  where [ENOSPC, EDQUOT].contains(error.errno) {
            // btrfs without metadata space allows unlink(2), but not rename(2). chunksnap finds what is left of the tree.
            queue { [self] in delete(name, in: parent) }
            return true
        }
        queue { [self] in delete(place) }
        return true
    }

    private func place() -> String { prefix + "\(next.add(1, ordering: .relaxed).newValue)" }

    private func queue(_ deletion: @escaping @Sendable () -> Void) {
        // If the queue is full, the tree stays until the next start.
        _ = lane.add { [self] in
            deletion()
            while hasMoved.exchange(false, ordering: .relaxed) { deleteAll() }
        }
    }

    private func deleteAll() {
        do throws(SystemError) {
            let stream = try DirectoryStream(opened())
            while let (name, _) = try stream.next() { delete(DirectoryStream.text(name)) }
        } catch {
            counters.add(.snapshotLeftovers)
            log.log(.error, "removed snapshots not listed", ["path": path, "error": "\(error)"])
        }
    }

    private func delete(_ name: String, in parent: File? = nil) {
        var deletion = Deletion(moveUp: moveUp)
        do throws(SystemError) {
            let directory: File = if let parent { parent } else { try opened() }
            try TreeWalk.walk(try Directory.open(name, beneath: directory), &deletion)
            deletion.leave(Array(name.utf8CString), in: directory.descriptor)
        } catch  where error.errno == ENOENT { return } catch { deletion.failed(error) }
        guard let error = deletion.first else { return }
        counters.add(.snapshotLeftovers, UInt64(deletion.failures))
        log.log(
            .error, "removed snapshot not deleted; retrying at the next start",
            ["path": path + "/" + name, "left": "\(deletion.failures)", "error": "\(error)"])
    }

    /// Moves a directory that is nested too deep to the top, to be deleted on its own.
    private func moveUp(_ name: EntryName, _ parent: Int32) throws(SystemError) {
        let place = place()
        let directory = try opened()
        try retrying("renameat") { renameat(parent, name, directory.descriptor, place) }
        hasMoved.store(true, ordering: .relaxed)
    }
}

/// Deletes everything that a walk finds.
private struct Deletion: TreeVisitor {
    let moveUp: (EntryName, Int32) throws(SystemError) -> Void
    var failures = 0
    var first: SystemError?

    mutating func visit(_ name: EntryName, isDirectory: Bool, in directory: Int32, depth: Int) -> Bool {
        guard isDirectory || !unlinked(name, in: directory) else { return false }
        // Deeper directories are moved, so that the walk never has to go back up through directories that it has
        // closed.
        guard depth == TreeWalk.maxOpen - 1 else { return true }
        do throws(SystemError) { try moveUp(name, directory) } catch { failed(error) }
        return false
    }

    /// Deletes a file. Returns false for a directory that the file system did not list as one.
    private mutating func unlinked(_ name: EntryName, in directory: Int32) -> Bool {
        do throws(SystemError) {
            try retrying("unlinkat") { unlinkat(directory, name, 0) }
        } catch {
            if error.errno == EISDIR { return false }
            failed(error)
        }
        return true
    }

    mutating func leave(_ name: EntryName, in directory: Int32) {
        do throws(SystemError) {
            try retrying("unlinkat") { unlinkat(directory, name, AT_REMOVEDIR) }
        } catch {
            // The entries that are still in the directory have been counted.
            if error.errno != ENOTEMPTY || failures == 0 { failed(error) }
        }
    }

    mutating func failed(_ error: SystemError) {
        if error.errno == ENOENT { return }
        failures += 1
        first = first ?? error
    }
}

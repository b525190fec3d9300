import ChunkCore
import Glibc
import LinuxSystem

/// chunkgate's migrations: all that it does to take over the stored data of earlier releases.
///
/// | Stored by | Data | Migration |
/// |---|---|---|
/// | 0.1.0 | the ledger, in chunkd's directory | `moveLedger` |
/// | 0.4.0 | a list of the withheld images | `withheldImages` |
/// | 0.4.0, 0.5.0 | snapshots that need `metacopy` | `MetacopyMigration`, with `CopyUpProgram` |
/// | 0.4.0, 0.5.0 | skeletons | `OldSkeletons` |
/// | up to 0.6.0 | a `CACHEDIR.TAG` for the whole directory | `removeCacheTag` |
final class GateMigrations: Sendable {
    let metacopy: MetacopyMigration
    private let skeletons: OldSkeletons

    init(_ directory: StoreDirectory, trash: SnapshotTrash, log: GateLog) {
        metacopy = MetacopyMigration(directory, log: log)
        skeletons = OldSkeletons(directory, trash: trash)
    }

    // MARK: Snapshots

    /// Call it before the first request. Skeletons show that 0.5.0 has run, perhaps again after a rollback.
    func start() throws(SystemError) {
        try metacopy.start()
        if skeletons.find() { metacopy.forgetMarks() }
    }

    /// Call it periodically.
    func maintain() { skeletons.removeUnused() }

    // MARK: The ledger

    /// Moves the ledger to chunksnap's directory, once. After that, chunkd is not trusted about the files that
    /// containers run on.
    static func moveLedger(in state: String, to directory: String, agent: AgentUser?) throws(SystemError) {
        let done = state + "/gate/ledger-moved"
        guard !Directory.exists(done) else { return }
        for name in SnapshotterState.files {
            try move("\(state)/agent/\(name)", to: "\(directory)/\(name)", owner: agent?.uid ?? 0)
        }
        try Directory.replaceFile(done, [])
    }

    private static func move(_ source: String, to target: String, owner: UInt32) throws(SystemError) {
        guard Directory.exists(source) else { return }
        try Directory.rename(source, to: target)
        // chunkd could have put a link there to a file of another user, which would then belong to chunksnap.
        var status = stat()
        guard lstat(target, &status) == 0, status.st_mode & S_IFMT == S_IFREG, status.st_nlink == 1,
            status.st_uid == owner || status.st_uid == 0
        else {
            try retrying("unlink", target) { unlink(target) }
            return
        }
    }

    // MARK: Backups

    /// Removes the tag that kept containers' files out of backups. After a rollback, 0.6.0 writes it again, and renames
    /// the tag in `blobs` as if it were an unused blob.
    static func removeCacheTag(in root: String) {
        for prefix in ["/", "/blobs/" + StoreFiles.removedPrefix] {
            let path = root + prefix + StoreDirectory.cacheTag
            guard Directory.exists(path) else { continue }
            tolerating("cannot remove CACHEDIR.TAG") { try retrying("unlink", path) { unlink(path) } }
        }
    }

    // MARK: Withheld images

    /// Reads the list in `gate/withheld`. It applies until `WithheldImages.replace` has given each image a marker.
    static func withheldImages(listedIn file: File) throws -> Set<Digest> { try StoreFiles.digests(in: file) }
}

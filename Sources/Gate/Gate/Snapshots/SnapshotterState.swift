import Glibc
import LinuxSystem

/// `<state>/snapshotter`, the directory of chunksnap's ledger: docs/internals/formats/snapshots.md, "The ledger".
enum SnapshotterState {
    /// The files of the ledger. The write-ahead log comes first: the newest changes are only there.
    private static let files = ["snapshots.sqlite-wal", "snapshots.sqlite-shm", "snapshots.sqlite"]

    /// Makes the directory for chunksnap's user. At the first start of a gate that knows chunksnap, it moves the ledger
    /// there that chunkd kept until then. After that, chunkd is not believed about the files that containers run on.
    static func prepare(state: String, user: AgentUser?, agent: AgentUser?) throws(SystemError) {
        let (path, done) = (state + "/snapshotter", state + "/gate/ledger-moved")
        if !Directory.exists(path) { try Directory.create(path, mode: 0o700) }
        if !Directory.exists(done) {
            for name in files { try move(name, from: state + "/agent", to: path, owner: agent?.uid ?? 0) }
            try Directory.replaceFile(done, [])
        }
        try give(path, to: user)
    }

    private static func move(
        _ name: String, from old: String, to new: String, owner: UInt32
    ) throws(SystemError) {
        let (source, target) = (old + "/" + name, new + "/" + name)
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

    /// Gives the directory and its files to the user if they belong to another: the first time, and after its number
    /// changed.
    private static func give(_ path: String, to user: AgentUser?) throws(SystemError) {
        let directory = try Directory.open(path)
        let (uid, gid) = (user?.uid ?? 0, user?.gid ?? 0)
        for name in files where Directory.exists(path + "/" + name) {
            let file = try File(beneath: directory, name, flags: O_RDONLY | O_NONBLOCK)
            let status = try file.status()
            guard status.st_uid != uid, status.st_mode & S_IFMT == S_IFREG, status.st_nlink == 1 else { continue }
            try retrying("fchown", name) { fchown(file.descriptor, uid, gid) }
        }
        guard try directory.status().st_uid != uid else { return }
        try retrying("fchown", path) { fchown(directory.descriptor, uid, gid) }
    }
}

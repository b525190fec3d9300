import Glibc
import LinuxSystem

/// `<state>/snapshotter`, the directory of chunksnap's ledger: docs/internals/formats/store.md, "The ledger".
enum SnapshotterState {
    /// The files of the ledger. The write-ahead log comes first: the newest changes are only there.
    static let files = ["snapshots.sqlite-wal", "snapshots.sqlite-shm", "snapshots.sqlite"]

    /// Makes the directory for chunksnap's user.
    static func prepare(state: String, user: AgentUser?, agent: AgentUser?) throws(SystemError) {
        let path = state + "/snapshotter"
        if !Directory.exists(path) { try Directory.create(path, mode: 0o700) }
        try GateMigrations.moveLedger(in: state, to: path, agent: agent)
        try give(path, to: user)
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

import Glibc
import LinuxSystem

/// The socket that containerd calls for snapshots, and the directory in which all sockets lie.
///
/// containerd mounts, as root, what it is told on this socket, and chunkd may make sockets in the same directory. So
/// root makes this one before chunkd can. The supervisor holds it: it stays while chunksnap or this process is
/// replaced, and calls wait in its queue. This process never accepts on it. Connections are refused until chunksnap
/// listens.
enum ContainerdSocket {
    /// Returns the kept socket if it still lies at `path`, else a new one.
    static func find(
        _ path: String, in runDirectory: String, kept: File?, supervisor: SupervisorClient
    ) throws(SystemError) -> File {
        if let file = kept, StreamListener.isFound(file, at: path), isRoots(path) { return file }
        let file = try make(path, in: runDirectory)
        try supervisor.store(KeptName.containerd, file)
        return file
    }

    private static func isRoots(_ path: String) -> Bool {
        var status = stat()
        return lstat(path, &status) == 0 && status.st_uid == 0
    }

    /// Replaces the file at `path` by a new socket. Meanwhile only root may write to the directory: the sticky bit
    /// keeps chunkd from removing root's files, but not from making a file at `path` first.
    private static func make(_ path: String, in runDirectory: String) throws(SystemError) -> File {
        let parent = path.lastIndex(of: "/").map { String(path[..<$0]) } ?? ""
        let directory = try Directory.open(parent.isEmpty ? "/" : parent)
        let status = try directory.status()
        let isShared = parent == runDirectory
        guard status.st_uid == 0, isShared || status.st_mode & 0o022 == 0 else {
            throw SystemError(
                EACCES, "make socket",
                "\(path): users other than root can write to \(parent) and could answer containerd; "
                    + "use another snapshotter.socket")
        }
        if !isShared, let present = FileMode(path: path), present.mode & S_IFMT != S_IFSOCK {
            throw SystemError(EEXIST, "make socket", "\(path) is not a socket; use another snapshotter.socket")
        }
        if isShared { try retrying("fchmod", parent) { fchmod(directory.descriptor, 0o700) } }
        defer { if isShared { fchmod(directory.descriptor, status.st_mode & 0o7777) } }
        if unlink(path) != 0, errno != ENOENT { throw SystemError(errno, "unlink", path) }
        return try StreamListener.bind(path: path)
    }
}

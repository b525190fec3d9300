import Glibc
import LinuxSystem

/// Keeps a second chunkgate off a state directory. Two would both mark its files, and answer each other's readers.
enum StateLock {
    /// Locks `<state>/gate` itself (flock(2)), which works on a read-only disk. Only root can open it, so no other user
    /// can keep the gate from starting. EBUSY when another chunkgate has it.
    static func take(_ stateDirectory: String) throws(SystemError) -> File {
        let path = stateDirectory + "/gate"
        // Existing directories are not changed: they may belong to another chunkgate.
        for (missing, mode) in [(stateDirectory, mode_t(0o755)), (path, 0o700)] where !Directory.exists(missing) {
            try retrying("mkdir", missing) { mkdir(missing, mode) }
        }
        let directory = try Directory.open(path)
        do throws(SystemError) {
            try directory.lock()
        } catch  where error.errno == EWOULDBLOCK {
            throw SystemError(
                EBUSY, "another chunkgate runs on \(stateDirectory), stop it or choose another --state-dir")
        }
        return directory
    }
}

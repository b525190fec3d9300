import CLinux
import Glibc
import LinuxSystem
import MirrorPort

/// Follows the process that listens on containerd's socket.
struct ContainerdProcess {
    struct Instance {
        /// Each containerd makes its socket anew.
        let stamp: FileStamp
        let sockets: ProcessSockets
        /// Unix time before which none of its pulls began.
        let started: Double
    }

    private let socket: String
    private var known: Instance?

    init(socket: String) { self.socket = socket }

    /// Nil if containerd is not running. An unchanged one costs a stat(2).
    mutating func current() throws(SystemError) -> Instance? {
        guard let stamp = FileStamp(path: socket) else { return nil }
        if known?.stamp == stamp { return known }
        let connection: File
        do throws(SystemError) { connection = try StreamListener.connect(path: socket, isBlocking: false) } catch {
            guard [ENOENT, ECONNREFUSED, EAGAIN].contains(error.errno) else { throw error }
            return nil
        }
        let pid = try PacketSocket(owning: connection).peer().pid
        // After a step of the clock, one of the two is too late.
        let made = Double(try File(naming: socket).modificationSeconds() + 1)
        let started = min(made, WallClock.seconds - (try Self.age(of: pid)))
        known = Instance(stamp: stamp, sockets: try ProcessSockets(pid: pid), started: started)
        return known
    }

    /// In seconds: proc_pid_stat(5), `starttime`.
    private static func age(of pid: Int32) throws(SystemError) -> Double {
        let path = "/proc/\(pid)/stat"
        let text = String(decoding: try File(path: path, flags: O_RDONLY).readToEnd(limit: 4096), as: UTF8.self)
        guard let field = text.split(separator: ")").last?.split(separator: " ").dropFirst(19).first,
            let ticks = Double(field)
        else { throw SystemError(EPROTO, "read", path) }
        var now = timespec()
        clock_gettime(CLOCK_BOOTTIME, &now)
        return Double(now.tv_sec) + Double(now.tv_nsec) * 1e-9 - ticks / Double(sysconf(Int32(_SC_CLK_TCK)))
    }
}

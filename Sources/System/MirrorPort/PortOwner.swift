import CSockets
import Glibc
import LinuxSystem

/// The owner of a listening TCP socket in this network namespace.
package struct PortOwner: Equatable, Sendable {
    package let uid: UInt32
    private let inode: UInt32

    /// Nil if nothing listens, or if the kernel does not say. It takes some microseconds, and needs no privileges.
    package init?(of address: TCPAddress) {
        var (uid, inode): (UInt32, UInt32) = (0, 0)
        guard csockets_find_listener(address.host, Int32(address.host.count), address.port, &uid, &inode) == 0 else {
            return nil
        }
        (self.uid, self.inode) = (uid, inode)
    }

    /// Such as `nginx (pid 812, user 33)`. It searches all processes, and only root sees those of other users.
    package func program() -> String {
        for pid in ((try? Directory.names("/proc")) ?? []).compactMap({ Int32($0) }).sorted()
        where (try? ProcessSockets.inodes(of: pid))?.values.contains(inode) == true {
            guard let name = try? File(path: "/proc/\(pid)/comm", flags: O_RDONLY).readToEnd(limit: 64) else {
                continue
            }
            return "\(TerminalText.escaped(String(decoding: name.dropLast(), as: UTF8.self))) (pid \(pid), user \(uid))"
        }
        return "a program of user \(uid)"
    }
}

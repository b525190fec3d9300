import CSockets
import Glibc
import LinuxSystem

/// The sockets of another process.
package struct ProcessSockets: Sendable {
    package let pid: Int32
    /// Unlike the number, it never comes to mean another process.
    private let process: File

    package init(pid: Int32) throws(SystemError) {
        self.pid = pid
        process = File(owning: try retrying("pidfd_open", "\(pid)") { csockets_open_process(pid) })
    }

    /// The inode of each descriptor that is a socket.
    static func inodes(of pid: Int32) throws(SystemError) -> [Int32: UInt32] {
        let prefix = Array("socket:[".utf8)
        var found: [Int32: UInt32] = [:]
        var link = [UInt8](repeating: 0, count: 32)
        for name in try Directory.names("/proc/\(pid)/fd") {
            let count = readlink("/proc/\(pid)/fd/\(name)", &link, link.count)
            guard count > prefix.count, link.starts(with: prefix), let descriptor = Int32(name) else { continue }
            found[descriptor] = UInt32(String(decoding: link[prefix.count..<count - 1], as: UTF8.self))
        }
        return found
    }

    /// Makes the process read the end of each of its connections to `peer`, and returns their number.
    ///
    /// containerd resumes a download after an early end, but fails the pull after a reset. Destroying the socket would be a
    /// reset, and so would shutting down both directions while data still arrives.
    package func endConnections(to peer: TCPAddress) throws(SystemError) -> Int {
        var count = 0
        for descriptor in try Self.inodes(of: pid).keys {
            guard let copy: File = try copy(of: descriptor) else { continue }
            if peer.isPeer(of: copy), shutdown(copy.descriptor, Int32(SHUT_RD)) == 0 { count += 1 }
        }
        return count
    }

    /// Nil if the process has closed the descriptor, which it may do at any time.
    func copy(of descriptor: Int32) throws(SystemError) -> File? {
        do throws(SystemError) {
            return File(
                owning: try retrying("pidfd_getfd", isForeign: true) {
                    csockets_copy_descriptor(process.descriptor, descriptor)
                })
        } catch  where error.errno == EBADF { return nil }
    }
}

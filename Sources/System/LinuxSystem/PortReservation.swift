import CLinux
import Glibc

/// Keeps a TCP port for this user without listening on it.
///
/// While no server of ours listens, connections are refused at once and another user cannot listen. bind(2) and
/// listen(2) fail with EADDRINUSE for every socket that lacks SO_REUSEPORT or belongs to another user (socket(7)). The
/// reservation lasts as long as any process holds the descriptor.
package enum PortReservation {
    /// Reserves the address of a server that listens with SO_REUSEPORT, sockaddr(3type).
    /// - Parameter user: the server's, if it is not this process's. That needs CAP_CHOWN.
    package static func make(
        _ address: UnsafePointer<sockaddr>, length: Int, for user: uid_t? = nil
    ) throws(SystemError) -> File {
        let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue)
        let file = File(owning: try retrying("socket") { socket(Int32(address.pointee.sa_family), type, 0) })
        if let user { try retrying("fchown") { fchown(file.descriptor, user, gid_t.max) } }
        try set(SO_REUSEPORT, 1, file)
        // Early in a boot, the host does not have its addresses yet. The option applies to IPv6 too.
        try retrying("setsockopt") { setsockopt(file.descriptor, Int32(IPPROTO_IP), IP_FREEBIND, [Int32(1)], 4) }
        // If a port's first socket has SO_REUSEADDR, Linux no longer checks the users of later ones that have it too.
        if bind(file.descriptor, address, socklen_t(length)) == 0 { return file }
        // This option lets bind(2) succeed in spite of connections that have ended. It is switched off after the bind,
        // since it would let every socket use the port.
        try set(SO_REUSEADDR, 1, file)
        try retrying("bind") { bind(file.descriptor, address, socklen_t(length)) }
        try set(SO_REUSEADDR, 0, file)
        return file
    }

    /// Whether a descriptor is a reservation in this process's network namespace. A socket of a pod's namespace would
    /// keep that namespace alive after the pod.
    package static func isReservation(_ file: File) -> Bool {
        var address = sockaddr_storage()
        var length = socklen_t(MemoryLayout<sockaddr_storage>.size)
        let isConnected =
            withUnsafeMutablePointer(to: &address) {
                $0.withMemoryRebound(to: sockaddr.self, capacity: 1) { getpeername(file.descriptor, $0, &length) }
            } == 0
        let family = StreamListener.option(SO_DOMAIN, of: file)
        guard !isConnected, family == AF_INET || family == AF_INET6,
            StreamListener.option(SO_TYPE, of: file) == Int32(SOCK_STREAM.rawValue),
            StreamListener.option(SO_ACCEPTCONN, of: file) == 0, let network = network(of: file)
        else { return false }
        let own = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        return own >= 0 && self.network(of: File(owning: own)) == network
    }

    /// SO_NETNS_COOKIE, which Glibc's headers may lack.
    private static let networkOption: Int32 = 71

    private static func network(of file: File) -> UInt64? {
        var value: UInt64 = 0
        var length = socklen_t(MemoryLayout<UInt64>.size)
        return getsockopt(file.descriptor, SOL_SOCKET, networkOption, &value, &length) == 0 ? value : nil
    }

    private static func set(_ option: Int32, _ value: Int32, _ file: File) throws(SystemError) {
        var value = value
        try retrying("setsockopt") {
            setsockopt(file.descriptor, SOL_SOCKET, option, &value, socklen_t(MemoryLayout<Int32>.size))
        }
    }
}

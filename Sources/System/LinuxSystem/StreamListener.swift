import CLinux
import Glibc

/// Listening unix sockets of type SOCK_STREAM, as descriptors that other processes can take over.
package enum StreamListener {
    /// Connections that may wait to be accepted, unix(7). Further ones are refused with EAGAIN.
    package static let backlog: Int32 = 128

    /// Binds a path that must not exist yet, and listens. Only our own user and root can connect.
    package static func listen(path: String) throws(SystemError) -> File {
        let file = try bind(path: path)
        try listen(file)
        return file
    }

    /// Binds a path that must not exist yet. Connections are refused until `listen`. Only our own user and root can
    /// connect.
    package static func bind(path: String) throws(SystemError) -> File {
        let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue)
        let file = File(owning: try retrying("socket") { socket(AF_UNIX, type, 0) })
        try PacketSocket.withAddress(path) { address, length throws(SystemError) in
            try retrying("bind", path) { Glibc.bind(file.descriptor, address, length) }
        }
        try retrying("chmod", path) { chmod(path, 0o600) }
        return file
    }

    /// Makes a bound socket accept connections. A socket that listens already is not changed.
    package static func listen(_ file: File) throws(SystemError) {
        try retrying("listen") { Glibc.listen(file.descriptor, backlog) }
    }

    /// Connects to a path. With `isBlocking` false, neither this nor any operation on the socket waits: it fails with
    /// EAGAIN.
    package static func connect(path: String, isBlocking: Bool = true) throws(SystemError) -> File {
        let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue) | (isBlocking ? 0 : O_NONBLOCK)
        let file = File(owning: try retrying("socket") { socket(AF_UNIX, type, 0) })
        try PacketSocket.withAddress(path) { address, length throws(SystemError) in
            try retrying("connect", path) { Glibc.connect(file.descriptor, address, length) }
        }
        return file
    }

    /// Whether a unix socket was bound to a path and a socket is still there. (Another socket in its place is not
    /// noticed.)
    package static func isFound(_ file: File, at path: String) -> Bool {
        var status = stat()
        return self.path(of: file) == path && lstat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFSOCK
    }

    /// The path a unix socket was bound to; nil for any other descriptor.
    private static func path(of file: File) -> String? {
        guard option(SO_DOMAIN, of: file) == AF_UNIX else { return nil }
        var address = sockaddr_un()
        var length = socklen_t(MemoryLayout<sockaddr_un>.size)
        let status = withUnsafeMutablePointer(to: &address) {
            $0.withMemoryRebound(to: sockaddr.self, capacity: 1) { getsockname(file.descriptor, $0, &length) }
        }
        guard status == 0 else { return nil }
        return withUnsafeBytes(of: &address.sun_path) { bytes in
            String(decoding: bytes.prefix { $0 != 0 }, as: UTF8.self)
        }
    }

    /// A second descriptor of the same socket.
    package static func duplicate(_ file: File) throws(SystemError) -> Int32 {
        try retrying("fcntl F_DUPFD_CLOEXEC") { fcntl(file.descriptor, F_DUPFD_CLOEXEC, 3) }
    }

    static func option(_ name: Int32, of file: File) -> Int32? {
        var value: Int32 = -1
        var length = socklen_t(MemoryLayout<Int32>.size)
        return getsockopt(file.descriptor, SOL_SOCKET, name, &value, &length) == 0 ? value : nil
    }
}

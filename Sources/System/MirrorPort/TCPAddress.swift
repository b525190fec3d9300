import Glibc
import LinuxSystem

/// An IP address and a port.
package struct TCPAddress: Equatable, Sendable {
    /// 4 or 16 bytes, in network order.
    let host: [UInt8]
    let port: UInt16

    /// Parses `127.0.0.1:4712` or `[::1]:4712`.
    package init?(_ text: String) {
        guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[colon...].dropFirst()), port != 0 else {
            return nil
        }
        let name = text[..<colon]
        let isVersion6 = name.hasPrefix("[") && name.hasSuffix("]")
        var host = [UInt8](repeating: 0, count: isVersion6 ? 16 : 4)
        let bare = String(isVersion6 ? name.dropFirst().dropLast() : name)
        guard inet_pton(isVersion6 ? AF_INET6 : AF_INET, bare, &host) == 1 else { return nil }
        (self.host, self.port) = (host, port)
    }

    private var family: Int32 { host.count == 4 ? AF_INET : AF_INET6 }

    /// As `sockaddr_in` or `sockaddr_in6`.
    private var raw: [UInt8] {
        let head =
            withUnsafeBytes(of: sa_family_t(family), Array.init) + withUnsafeBytes(of: port.bigEndian, Array.init)
        let zeros = [UInt8](repeating: 0, count: 4)
        return head + (family == AF_INET ? host + zeros + zeros : zeros + host + zeros)
    }

    /// Starts to connect, and returns a socket that never blocks.
    package func connect() throws(SystemError) -> File {
        let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue) | O_NONBLOCK
        let file = File(owning: try retrying("socket") { socket(family, type, 0) })
        let code = raw.withUnsafeBytes { bytes in
            let address = bytes.baseAddress?.assumingMemoryBound(to: sockaddr.self)
            return Glibc.connect(file.descriptor, address, socklen_t(bytes.count)) == 0 ? 0 : errno
        }
        guard code == 0 || code == EINPROGRESS else { throw SystemError(code, "connect") }
        return file
    }

    /// Returns a blocking socket, whose connections send without delay.
    package func listen() throws(SystemError) -> File {
        let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue)
        let file = File(owning: try retrying("socket") { socket(family, type, 0) })
        var on: Int32 = 1
        for (level, option) in [(SOL_SOCKET, SO_REUSEADDR), (Int32(IPPROTO_TCP), TCP_NODELAY)] {
            try retrying("setsockopt") { setsockopt(file.descriptor, level, option, &on, 4) }
        }
        let code = raw.withUnsafeBytes { bytes in
            let address = bytes.baseAddress?.assumingMemoryBound(to: sockaddr.self)
            return bind(file.descriptor, address, socklen_t(bytes.count)) == 0 ? 0 : errno
        }
        guard code == 0 else { throw SystemError(code, "bind", "port \(port)") }
        try StreamListener.listen(file)
        return file
    }

    /// Keeps the port for a user: see `PortReservation`.
    package func reserve(for user: uid_t) throws(SystemError) -> File {
        let bytes = raw
        let address = UnsafeMutableRawPointer.allocate(
            byteCount: bytes.count, alignment: MemoryLayout<sockaddr_storage>.alignment)
        defer { address.deallocate() }
        address.copyMemory(from: bytes, byteCount: bytes.count)
        return try PortReservation.make(address.assumingMemoryBound(to: sockaddr.self), length: bytes.count, for: user)
    }

    /// Whether a socket is connected or still connecting to this address. getpeername(2) would miss the latter.
    package func isPeer(of file: File) -> Bool {
        let expected = raw
        var found = [UInt8](repeating: 0, count: expected.count)
        var length = socklen_t(found.count)
        return getsockopt(file.descriptor, SOL_SOCKET, SO_PEERNAME, &found, &length) == 0 && found == expected
    }
}

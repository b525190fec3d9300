import Glibc
import LinuxSystem
import NIOCore

/// Lets a process without privileges listen on a port below 1024, which no other user can take while it is down.
///
/// The process sends an unbound socket to a privileged one, which binds it and keeps no copy. So the socket belongs to
/// the sender's user and ends with the sender, after which connections are refused at once. A request is the text
/// `IP PORT` with the socket, and its reply is one byte: 0 or an errno. Every call blocks.
package enum PortBinder {
    /// An IPv6 address and a port.
    private static let maxRequestBytes = 64
    /// Limit of each wait for the other process.
    private static let timeoutSeconds = 1

    /// Binds sockets to these ports and no others, on a thread of its own. Whoever can reach `path` may ask.
    package static func serve(_ ports: Set<Int>, at path: String) throws(SystemError) {
        let listener = try PacketSocket.listen(path: path, mode: 0o666)
        try Thread.start("port-binder") {
            while true {
                do throws(SystemError) { try answer(try listener.accept(), allowing: ports) } catch {
                    ToleratedErrors.note("cannot bind a port for the agent", error)
                    usleep(100_000)
                }
            }
        }.detach()
    }

    /// A socket that the process at `path` has bound. It does not listen yet.
    package static func socket(boundTo address: SocketAddress, by path: String) throws(SystemError) -> File {
        let family = Int32(address.protocol.rawValue)
        let file = try makeSocket(family, SOCK_STREAM.rawValue)
        // As in `Listener.listen`.
        var options = [(SOL_SOCKET, SO_REUSEADDR, Int32(1)), (SOL_SOCKET, SO_REUSEPORT, 1)]
        if family == AF_INET6 { options.append((Int32(IPPROTO_IPV6), IPV6_V6ONLY, 0)) }
        for (level, option, value) in options {
            try retrying("setsockopt") { setsockopt(file.descriptor, level, option, [value], 4) }
        }
        let binder = PacketSocket(owning: try makeSocket(AF_UNIX, SOCK_SEQPACKET.rawValue))
        // This also limits connect(2).
        try binder.setSendTimeout(seconds: timeoutSeconds)
        try binder.setReceiveTimeout(seconds: timeoutSeconds)
        try PacketSocket.withAddress(path) { address, length throws(SystemError) in
            try retrying("connect", path) { connect(binder.file.descriptor, address, length) }
        }
        try binder.send(Array("\(address.ipAddress ?? "") \(address.port ?? 0)".utf8), descriptors: [file])
        let code = try binder.receive(limit: 1)?.bytes.first.map { Int32($0) } ?? ECONNRESET
        guard code == 0 else { throw SystemError(code, "bind", "by \(path)") }
        return file
    }

    private static func makeSocket(_ family: Int32, _ type: UInt32) throws(SystemError) -> File {
        File(owning: try retrying("socket") { Glibc.socket(family, Int32(type | SOCK_CLOEXEC.rawValue), 0) })
    }

    private static func answer(_ client: PacketSocket, allowing ports: Set<Int>) throws(SystemError) {
        try client.setReceiveTimeout(seconds: timeoutSeconds)
        let code = try client.receive(limit: maxRequestBytes, maxDescriptors: 1, areForeign: true)
            .map { bind($0, allowing: ports) }
        if let code { try client.send([UInt8(clamping: code)]) }
    }

    /// Returns 0 or an errno.
    private static func bind(_ request: PacketSocket.Message, allowing ports: Set<Int>) -> Int32 {
        let words = String(decoding: request.bytes, as: UTF8.self).split(separator: " ")
        guard let file = request.descriptors.first, words.count == 2, let port = UInt16(words[1]),
            let address = try? SocketAddress(ipAddress: String(words[0]), port: Int(port))
        else { return EINVAL }
        guard ports.contains(Int(port)) else { return EACCES }
        return withExtendedLifetime(file) {
            address.withSockAddr { Glibc.bind(file.descriptor, $0, socklen_t($1)) == 0 ? 0 : errno }
        }
    }
}

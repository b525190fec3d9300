import Glibc

/// The source addresses of packets that leave this machine.
package enum OutgoingAddress {
    /// The local addresses of the routes to a public IPv4 and a public IPv6 address, in this order and as text. A family
    /// without a route is left out.
    package static func all() -> [String] {
        // Both are reserved for documentation (RFC 5737, RFC 3849), so no host has them.
        ["192.0.2.1", "2001:db8::1"].compactMap(source(towards:))
    }

    /// Connecting a datagram socket chooses the source address and sends nothing (connect(2), udp(7)).
    package static func source(towards destination: String) -> String? {
        var hints: addrinfo = addrinfo()
        hints.ai_socktype = Int32(SOCK_DGRAM.rawValue)
        hints.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV
        var list: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(destination, "9", &hints, &list) == 0, let remote: addrinfo = list?.pointee else {
            return nil
        }
        defer { freeaddrinfo(list) }
        let descriptor: Int32 = socket(remote.ai_family, remote.ai_socktype | Int32(SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { return nil }
        defer { close(descriptor) }
        guard connect(descriptor, remote.ai_addr, remote.ai_addrlen) == 0 else { return nil }
        var local: sockaddr_storage = sockaddr_storage()
        var length: socklen_t = socklen_t(MemoryLayout<sockaddr_storage>.size)
        var text: [CChar] = [CChar](repeating: 0, count: Int(INET6_ADDRSTRLEN))
        let isFound: Bool = withUnsafeMutablePointer(to: &local) { storage in
            storage.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                getsockname(descriptor, $0, &length) == 0
                    && getnameinfo($0, length, &text, socklen_t(INET6_ADDRSTRLEN), nil, 0, NI_NUMERICHOST) == 0
            }
        }
        return isFound ? String(decoding: text.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self) : nil
    }
}

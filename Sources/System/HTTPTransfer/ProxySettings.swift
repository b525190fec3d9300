import Glibc

/// Decides which proxy a request goes through (the conventions of `http_proxy`, `https_proxy`, `no_proxy`).
///
/// This is decided here and not by libcurl, so that the answer is one value that the address policy can rely on. Value
/// type.
package struct ProxySettings: Sendable, Equatable {
    /// Proxy URL for http and for https requests; nil connects directly.
    package var http: String?
    package var https: String?
    /// `*`, host names (the name itself and everything below it, a leading `.` or `*.` is ignored), IPv4 or IPv6 addresses, or
    /// CIDR blocks; each with an optional `:PORT`.
    package var noProxy: [String]

    package init(http: String? = nil, https: String? = nil, noProxy: [String] = []) {
        self.http = http
        self.https = https
        self.noProxy = noProxy
    }

    /// Whether a proxy's URL has a user name or a password.
    package var hasCredentials: Bool { [http, https].contains { $0?.contains("@") == true } }

    /// The proxy for a host (an IPv6 literal with its brackets) and port; nil connects directly. Loopback literals and
    /// `localhost` are always direct.
    package func proxy(forHTTPS isHTTPS: Bool, host: String, port: UInt16) -> String? {
        guard let proxy = isHTTPS ? https : http, !proxy.isEmpty else { return nil }
        let host = host.lowercased()
        if host == "localhost" || host == "[::1]" || host.hasPrefix("127.") && Self.ipv4(host) != nil { return nil }
        return noProxy.contains { Self.matches($0, host: host, port: port) } ? nil : proxy
    }

    private static func matches(_ entry: String, host: String, port: UInt16) -> Bool {
        var name = entry.lowercased().filter { $0 != " " && $0 != "\t" }[...]
        if name == "*" { return true }
        // A single colon, or a colon behind "]", precedes a port. More colons are an IPv6 address.
        if let colon = name.lastIndex(of: ":"), name.firstIndex(of: ":") == colon || name[..<colon].hasSuffix("]") {
            guard UInt16(name[name.index(after: colon)...]) == port else { return false }
            name = name[..<colon]
        }
        if let address = ipv6(host) {
            let parts: [Substring] = name.split(separator: "/", maxSplits: 1, omittingEmptySubsequences: false)
            guard let network = ipv6(parts[0]), let bits = parts.count == 2 ? Int(parts[1]) : 128,
                (0...128).contains(bits)
            else { return false }
            return (network ^ address).leadingZeroBitCount >= bits
        }
        if let slash = name.firstIndex(of: "/") {
            guard let bits = Int(name[name.index(after: slash)...]), (0...32).contains(bits),
                let network = ipv4(name[..<slash]), let address = ipv4(host)
            else { return false }
            return bits == 0 || network >> UInt32(32 - bits) == address >> UInt32(32 - bits)
        }
        if name.hasPrefix("*.") { name = name.dropFirst() }
        while name.hasPrefix(".") { name = name.dropFirst() }
        guard !name.isEmpty else { return false }
        return host == name || host.hasSuffix("." + name) && ipv4(host) == nil
    }

    /// An IPv6 address, with or without brackets.
    private static func ipv6(_ text: some StringProtocol) -> UInt128? {
        let bare: String =
            text.hasPrefix("[") && text.hasSuffix("]") ? String(text.dropFirst().dropLast()) : String(text)
        var bytes: [UInt8] = [UInt8](repeating: 0, count: 16)
        guard inet_pton(AF_INET6, bare, &bytes) == 1 else { return nil }
        return bytes.reduce(0) { $0 << 8 | UInt128($1) }
    }

    private static func ipv4(_ text: some StringProtocol) -> UInt32? {
        var address = in_addr()
        return inet_pton(AF_INET, String(text), &address) == 1 ? UInt32(bigEndian: address.s_addr) : nil
    }
}

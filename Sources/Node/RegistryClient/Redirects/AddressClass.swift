import OCISpec

/// The classes of addresses in containerd's destination policy: github.com/containerd/callscreen, `Classify`. The
/// ranges are those of IANA's special-purpose address registries, and of the clouds' metadata services.
enum AddressClass: String, Sendable {
    case `public`, `private`, loopback, metadata, testing, reserved
    case linkLocal = "link-local"
    case carrierNAT = "carrier-grade NAT"

    private struct Prefix {
        let bytes: [UInt8]
        let bits: Int

        init(_ text: Substring) {
            let parts: [Substring] = text.split(separator: "/")
            guard let address = IPAddress(parts[0]) else { preconditionFailure("invalid prefix \(text)") }
            bytes = address.bytes
            bits = parts.dropFirst().first.flatMap { Int($0) } ?? 8 * address.bytes.count
        }

        func contains(_ address: [UInt8]) -> Bool {
            let (whole, rest): (Int, Int) = bits.quotientAndRemainder(dividingBy: 8)
            guard address.count == bytes.count, address[..<whole] == bytes[..<whole] else { return false }
            if rest == 0 { return true }
            let difference: UInt8 = address[whole] ^ bytes[whole]
            return difference.leadingZeroBitCount >= rest
        }
    }

    /// The first match counts, so exceptions precede the ranges that contain them.
    private static let ranges: [(AddressClass, String)] = [
        (
            .metadata,
            """
            169.254.0.23 169.254.42.42 169.254.169.252 169.254.169.254 169.254.170.2 169.254.170.23 168.63.129.16 \
            100.100.100.200 192.0.0.192 fd00:42::42 fd00:c1::a9fe:a9fe fd00:ec2::23 fd00:ec2::254 fd00:a9fe:a9fe::1 \
            fd20:ce::254 fe80::a9fe:a9fe
            """
        ),
        (.public, "192.0.0.9 192.0.0.10 2001:1::1 2001:1::2 2001:1::3 2001:3::/32 2001:4:112::/48 2001:20::/27"),
        (.private, "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fc00::/7 fec0::/10"),
        (.loopback, "127.0.0.0/8 0.0.0.0/8 ::1 ::"),
        (.linkLocal, "169.254.0.0/16 fe80::/10"),
        (.carrierNAT, "100.64.0.0/10"),
        (.testing, "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24 198.18.0.0/15 2001:db8::/32 3fff::/20 2001:2::/48"),
        (
            .reserved,
            """
            192.0.0.0/24 192.88.99.2 224.0.0.0/3 ::/96 ::ffff:0:0:0/96 64:ff9b:1::/48 100::/63 2001::/23 5f00::/16 \
            ff00::/8
            """
        ),
    ]
    private static let table: [(prefix: Prefix, kind: AddressClass)] = ranges.flatMap { kind, list in
        list.split(separator: " ").map { (Prefix($0), kind) }
    }
    /// Mapped, NAT64 and 6to4 addresses. An IPv4 address follows the prefix, and decides.
    private static let embeddings: [Prefix] = [Prefix("::ffff:0:0/96"), Prefix("64:ff9b::/96"), Prefix("2002::/16")]

    init(_ address: IPAddress) {
        var bytes: [UInt8] = address.bytes
        if let prefix = Self.embeddings.first(where: { $0.contains(bytes) }) {
            bytes = Array(bytes.dropFirst(prefix.bits / 8).prefix(4))
        }
        self = Self.table.first { $0.prefix.contains(bytes) }?.kind ?? .public
    }
}

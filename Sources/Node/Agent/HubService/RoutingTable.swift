import Glibc
import LinuxSystem
import OCISpec

/// The kernel's routes, which tell a node's containers from other machines where nothing lists them. Value type.
struct RoutingTable {
    private struct Route {
        let network: [UInt8]
        let length: Int
        let interface: Substring
        let hasGateway: Bool

        func covers(_ address: IPAddress) -> Bool {
            address.bytes.count == network.count
                && (0..<length).allSatisfy { (address.bytes[$0 / 8] ^ network[$0 / 8]) & (0x80 >> ($0 % 8)) == 0 }
        }
    }

    /// Enough for 100,000 routes.
    private static let maxBytes: Int = 16 << 20

    private let routes: [Route]

    /// The main table for this address's family. It blocks.
    init(for address: IPAddress) throws(SystemError) {
        let file = try File(path: address.isIPv6 ? "/proc/net/ipv6_route" : "/proc/net/route", flags: O_RDONLY)
        self.init(String(decoding: try file.readToEnd(limit: Self.maxBytes), as: UTF8.self))
    }

    /// Parses either file. IPv4 addresses are in the machine's byte order.
    init(_ text: String) {
        routes = text.split(separator: "\n").compactMap { line in
            let fields = line.split(whereSeparator: \.isWhitespace)
            if fields.count == 11, let network = UInt32(fields[1], radix: 16), let mask = UInt32(fields[7], radix: 16) {
                return Route(
                    network: withUnsafeBytes(of: network, Array.init), length: mask.nonzeroBitCount,
                    interface: fields[0], hasGateway: fields[2].contains { $0 != "0" })
            }
            guard fields.count == 10, let network = UInt128(fields[0], radix: 16),
                let length = UInt8(fields[1], radix: 16), length <= 128
            else { return nil }
            return Route(
                network: withUnsafeBytes(of: network.bigEndian, Array.init), length: Int(length), interface: fields[9],
                hasGateway: fields[4].contains { $0 != "0" })
        }
    }

    /// Whether a client is attached directly, as by a bridge or a veth, and not to a network that leads to other nodes:
    /// that of a default route, or of the node's address. Cilium names the node itself as its pods' gateway.
    func isAttached(_ client: IPAddress, toNodeAt node: IPAddress?) -> Bool {
        guard let route = routes.filter({ $0.covers(client) }).max(by: { $0.length < $1.length }),
            !route.hasGateway || route.interface == "cilium_host"
        else { return false }
        return !routes.contains { $0.interface == route.interface && ($0.length == 0 || node.map($0.covers) == true) }
    }
}

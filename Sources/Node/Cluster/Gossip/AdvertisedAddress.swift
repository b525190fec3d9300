import ControlAPI
import Glibc
import NIOCore
import PeerNetwork
import Settings

/// The address that this node announces. A value: the state of the host's network is an argument.
///
/// An address is kept as long as the host has it, so a new default route, such as that of a VPN, changes nothing.
struct AdvertisedAddress {
    private(set) var current: PeerAddress
    /// The setting that fixes the address; nil if chunkd chose it.
    private let setting: String?
    private let listen: AgentSettings.ListenAddress
    /// False for a configured address that the host never had, as behind NAT.
    private var wasAssigned: Bool
    private var isLost: Bool = false

    init(_ address: PeerAddress, _ settings: AgentSettings.Cluster) {
        current = address
        listen = settings.listen.accepting(address)
        let isBound: Bool = PeerAddress(ip: listen.host, port: 1) != nil
        setting = !settings.advertise.isEmpty ? "cluster.advertise" : isBound ? "cluster.listen" : nil
        wasAssigned = setting == nil
    }

    /// `candidates` are the source addresses of the host's default routes.
    mutating func update(isAssigned: Bool, candidates: [String]) {
        wasAssigned = wasAssigned || isAssigned
        isLost = wasAssigned && !isAssigned
        guard isLost, setting == nil else { return }
        // Peers are known to reach this node only in the present address family.
        let addresses: [PeerAddress] = candidates.compactMap { PeerAddress(ip: $0, port: UInt16(listen.port)) }
        guard let next: PeerAddress = addresses.first(where: { $0.isIPv6 == current.isIPv6 }) else { return }
        (current, isLost) = (next, false)
    }

    var problem: ClusterProblem? {
        guard isLost else { return nil }
        return ClusterProblem(
            reason: "address_lost", check: "peer address", status: .fail, address: current.text,
            found: "this node advertises \(current), but the host no longer has that address",
            advice: setting.map { "correct \($0), or unset it to follow the host's address, and restart chunkd" }
                ?? "restore the host's default route, or set cluster.advertise and restart chunkd")
    }

    /// Whether the host has this address; true if that cannot be determined. Sends nothing.
    ///
    /// getifaddrs(3) needs netlink, which the systemd unit forbids. With `ip_nonlocal_bind`, bind(2) accepts any
    /// address, but connect(2) finds no route from it.
    static func isAssigned(_ address: PeerAddress) -> Bool {
        guard let local: SocketAddress = try? SocketAddress(ipAddress: address.host, port: 0) else { return true }
        let descriptor: Int32 = socket(
            address.isIPv6 ? AF_INET6 : AF_INET, Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { return true }
        defer { close(descriptor) }
        return local.withSockAddr { pointer, length in
            let size: socklen_t = socklen_t(length)
            if bind(descriptor, pointer, size) == 0, connect(descriptor, pointer, size) == 0 { return true }
            return errno != EADDRNOTAVAIL && errno != ENETUNREACH
        }
    }
}

import OCISpec
import Testing

@testable import Agent

@Suite struct RoutingTableTests {
    /// The node is 10.0.0.5 on eth1, and eth0 leads to the internet.
    private static let ipv4 = """
        Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
        eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0
        eth0\t0001A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
        eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
        eni1\t0900000A\t00000000\t0005\t0\t0\t0\tFFFFFFFF\t0\t0\t0
        cni0\t0001F40A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
        flannel.1\t0002F40A\t0002F40A\t0003\t0\t0\t0\t00FFFFFF\t0\t0\t0
        cilium_host\t0003F40A\t0103F40A\t0003\t0\t0\t0\t00FFFFFF\t0\t0\t0
        """
    private static let none = String(repeating: "0", count: 32)
    private static let ipv6 = """
        fd000001000000000000000000000000 40 \(none) 00 \(none) 00000100 00000001 00000000 00000001     cni0
        fd000000000000000000000000000000 40 \(none) 00 \(none) 00000100 00000001 00000000 00000001     eth0
        \(none) 00 \(none) 00 \(none) ffffffff 00000001 00000000 00200200       lo
        """

    @Test(arguments: [
        ("10.244.1.7", true), ("10.0.0.9", true), ("10.244.3.7", true), ("fd00:1::7", true), ("10.244.2.7", false),
        ("10.0.0.6", false), ("192.168.1.9", false), ("203.0.113.1", false), ("fd00::6", false), ("fd00:2::7", false),
    ])
    func onlyTheNodesContainersAreAttached(client: String, isAttached: Bool) throws {
        let address = try #require(IPAddress(client))
        let table = RoutingTable(address.isIPv6 ? Self.ipv6 : Self.ipv4)
        #expect(table.isAttached(address, toNodeAt: IPAddress(address.isIPv6 ? "fd00::5" : "10.0.0.5")) == isAttached)
    }
}

import OCISpec
import Testing

@testable import RegistryClient

/// Tests/System/test_destinations.py compares whole pulls with containerd's.
@Suite struct DestinationPolicyTests {
    @Test func addressesHaveContainerdsClasses() throws {
        let expected: [AddressClass: String] = [
            .public: "9.255.255.255 172.32.0.0 100.128.0.0 198.20.0.0 192.0.0.9 2001:3f::1 2001:200::1 2002:b00:1::",
            .private: "10.0.0.0 172.31.255.255 192.168.1.1 fd00::1 fec0::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2002:a00:1::",
            .loopback: "127.9.9.9 0.0.0.0 ::1 ::", .linkLocal: "169.254.170.3 febf::1",
            .carrierNAT: "100.64.0.0 100.127.255.255", .testing: "198.19.0.1 203.0.113.1 2001:db8::1 2001:2::1",
            .metadata: "169.254.170.2 168.63.129.16 100.100.100.200 192.0.0.192 fd20:ce::254 fe80::a9fe:a9fe",
            .reserved: "192.0.0.8 224.0.0.1 255.255.255.255 ::a00:1 100:0:0:1::1 2001::1 2001:40::1 ff02::1",
        ]
        for (kind, addresses) in expected {
            for text in addresses.split(separator: " ") {
                #expect(AddressClass(try #require(IPAddress(text))) == kind, "\(text)")
            }
        }
    }

    @Test func itIsOnOnlyIfASwitchSaysSoAndNoneContradicts() {
        func isEnforced(_ lines: String...) -> Bool {
            DestinationPolicy.isEnforced(by: Array(lines.joined(separator: "\r\n").utf8))
        }
        let (transfer, local) = ("enforce_destination_policy", "enforce_local_pull_destination_policy")
        #expect(isEnforced("  \(transfer) = true", "  \(local) = true"))
        #expect(isEnforced("'\(local)'=true # default", "# \(transfer) = false"))
        #expect(!isEnforced("version = 3", "not_\(transfer) = true"))
        #expect(!isEnforced("\(transfer) = true", "\(local) = false"))
        #expect(!isEnforced("\(local) = true", "plugins.'io.containerd.transfer.v1.local'.\(transfer) = false"))
    }
}

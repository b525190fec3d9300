import LinuxSystem
import PeerNetwork
import Settings
import Testing

@testable import Agent
@testable import Cluster
@testable import Downloads

@Suite struct AddressFamilyTests {
    private func settings(listen: String = "0.0.0.0:4710", advertise: String = "") throws -> AgentSettings.Cluster {
        var settings: AgentSettings.Cluster = AgentSettings.defaults.cluster
        settings.listen = try #require(AgentSettings.ListenAddress(listen))
        settings.advertise = advertise
        return settings
    }

    @Test func anIPv6AddressIsAdvertisedHoweverItIsConfigured() throws {
        let cases: [AgentSettings.Cluster] = [
            try settings(advertise: "[fd00::1]:4710"), try settings(advertise: "fd00::1"),
            try settings(advertise: "[fd00::1]"), try settings(listen: "[fd00::1]:4710"),
        ]
        for settings in cases { #expect(try AgentRuntime.advertised(settings).text == "[fd00::1]:4710") }
        #expect(try AgentRuntime.advertised(settings(listen: "[::]:7", advertise: "10.0.0.1")).text == "10.0.0.1:7")
    }

    @Test func theDefaultListenAddressAcceptsTheAdvertisedFamily() throws {
        #expect(AgentRuntime.serviceAddress(try settings(advertise: "fd00::1")).host == "::")
        #expect(AgentRuntime.serviceAddress(try settings(advertise: "10.0.0.1")).host == "0.0.0.0")
        #expect(
            AgentRuntime.serviceAddress(try settings(listen: "10.0.0.1:1", advertise: "fd00::1")).host == "10.0.0.1")
    }

    @Test func sourceAddressesAreFoundInBothFamilies() {
        #expect(OutgoingAddress.source(towards: "127.0.0.1") == "127.0.0.1")
        #expect(OutgoingAddress.source(towards: "::1") == "::1")
    }

    @Test func seedsKeepTheirIPv6Addresses() {
        for seed in ["fd00::1", "[fd00::1]", "[fd00::1]:4710"] {
            #expect(SeedFinder.resolve(seed).addresses == ["[fd00::1]:4710"], "\(seed)")
        }
        // Without brackets this is no peer address, so it goes through the resolver as a name does.
        #expect(SeedFinder.resolve("0:0:0:0:0:0:0:1:7").addresses == ["[::1]:7"])
    }
}

import OCISpec
import Testing

@testable import RegistryClient

@Suite struct OfferedRegistryTests {
    @Test(arguments: [false, true])
    func aLocalRegistryMustBeConfigured(isConfigured: Bool) async throws {
        let server = try FakeRegistry(accepting: "none")
        let image = try Reference("\(server.host)/app@\(FakeRegistry.digest)")
        let configuration = RegistryConfiguration(hosts: isConfigured ? [server.host: HostConfiguration()] : [:])
        try await RegistryClient.with(configuration) { client in
            let isLimited: Bool? = try? await client.onBehalfOfPeer(for: image) {
                RegistryClient.offered != nil
            }
            let expected: Bool? = isConfigured ? false : nil
            #expect(isLimited == expected)
        }
    }

    @Test func theConnectedAddressIsChecked() async throws {
        let server = try FakeRegistry(accepting: "none")
        let offered = OfferedRegistry(name: server.host)
        #expect(offered.allows(.global) && !offered.allows(.linkLocal) && !offered.allows(.metadata))
        let configuration = RegistryConfiguration(hosts: [server.host: HostConfiguration(usesPlainHTTP: true)])
        try await RegistryClient.with(configuration) { client in
            let error: RegistryError? = try await RegistryClient.$offered.withValue(offered) {
                try await client.readError("\(server.host)/app")
            }
            #expect(error != nil && server.requests.isEmpty)
        }
    }
}

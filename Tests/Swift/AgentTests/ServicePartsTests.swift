import Catalogue
import ControlAPI
import Fetching
import Logging
import RegistryClient
import Settings
import TestSupport
import Testing

@testable import Agent

@Suite("Parts of the control service, without an agent", .timeLimit(.minutes(1)))
struct ServicePartsTests {
    private func limits(_ settings: AgentSettings) -> BandwidthLimits {
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        return BandwidthLimits(settings, fetchQueue: FetchEventQueue(), cluster: nil, logger: logger)
    }

    @Test("a reload replaces only the bandwidth limits that it changes")
    func reload() throws {
        var old = AgentSettings.defaults
        (old.limits.registryBytesPerSecond, old.limits.prefetchBytesPerSecond) = (8 << 20, 1 << 20)
        let limits = limits(old)
        var request = LimitsRequest()
        request.registryBytesPerSecond = 16 << 20
        #expect(try limits.apply(request).prefetchBytesPerSecond == 1 << 20)
        var new = old
        new.limits.prefetchBytesPerSecond = nil
        limits.reload(new, changedFrom: old)
        let reply = try limits.apply(LimitsRequest())
        #expect(reply.registryBytesPerSecond == 16 << 20 && reply.prefetchBytesPerSecond == nil)
    }

    @Test("a rejected request changes no bandwidth limit")
    func rejected() throws {
        let limits = limits(.defaults)
        let before = try limits.apply(LimitsRequest())
        var request = LimitsRequest()
        (request.prefetchBytesPerSecond, request.downloadBytesPerSecond) = (1 << 20, 1)
        #expect(throws: ControlError.self) { try limits.apply(request) }
        #expect(try limits.apply(LimitsRequest()) == before)
    }

    @Test("the doctor checks a configured registry, and does not take * for one")
    func registries() async throws {
        let directory = try TemporaryDirectory(prefix: "doctor")
        let server = try RegistryFixture.start()
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [server.host: HostConfiguration(usesPlainHTTP: true)]))
        let doctor = RegistryDoctor(
            registry: client, catalogue: try Catalogue(path: directory.path + "/catalogue.sqlite"), mirrored: ["*"])
        let checks = await doctor.checks()
        #expect(checks.map(\.name) == ["registry \(server.host)"] && checks.first?.status == .ok)
        server.stop()
        #expect(await doctor.checks().map(\.status) == [.fail])
        await client.shutDown()
        withExtendedLifetime(directory) {}
    }
}

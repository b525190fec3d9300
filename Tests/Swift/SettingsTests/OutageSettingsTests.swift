import Settings
import Testing

@Suite struct OutageSettingsTests {
    @Test(
        arguments: [
            ("", 600), ("gate.deadline: auto", 600), ("gate.deadline: 30s", 0), ("fetch.outageDeadline: 0", 0),
            ("{gate.deadline: 20s, fetch.outageDeadline: 5m}", 300),
        ])
    func aDeadlineThatIsSetKeepsItsMeaning(yaml: String, seconds: Int) throws {
        #expect(try loaded(yaml).fetch.outageDeadline == .seconds(seconds))
    }

    @Test func chunkgateGetsNoOptionThatAnEarlierReleaseLacks() throws {
        #expect(try loaded("fetch.outageDeadline: 1h").gateArguments == loaded("gate.deadline: 30s").gateArguments)
    }

    @Test func hydrationUsesAnIdleDiskUnlessARateIsSet() throws {
        let hydrate: AgentSettings.Hydrate = try loaded("").hydrate
        #expect(hydrate.isRateAutomatic)
        #expect(hydrate.rateBytesPerSecond == 104_857_600)
        #expect(try loaded("hydrate.rate: 100MiB/s").hydrate.isRateAutomatic == false)
    }

    @Test func containersAreHydratedEarlyUnlessADelayIsSet() throws {
        let hydrate: AgentSettings.Hydrate = try loaded("").hydrate
        #expect(hydrate.containerDelay == .seconds(1) && hydrate.delay == .seconds(10))
        #expect(try loaded("hydrate.delay: 10s").hydrate.containerDelay == .seconds(10))
    }
}

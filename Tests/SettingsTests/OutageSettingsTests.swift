import Settings
import Testing

@Suite struct OutageSettingsTests {
    private func load(_ arguments: [String]) throws -> AgentSettings {
        try SettingsLoader(arguments: arguments, defaultFile: "/nonexistent/config.yaml").load()
    }

    @Test(
        arguments: [
            ([], 600), (["--gate-deadline", "auto"], 600), (["--gate-deadline", "30s"], 0),
            (["--fetch-deadline", "25s"], 0), (["--fetch-outage-deadline", "0"], 0),
            (["--gate-deadline", "20s", "--fetch-outage-deadline", "5m"], 300),
        ] as [([String], Int)])
    func aDeadlineThatIsSetKeepsItsMeaning(arguments: [String], seconds: Int) throws {
        #expect(try load(arguments).fetch.outageDeadline == .seconds(seconds))
    }

    @Test func chunkgateGetsNoOptionThatAnEarlierReleaseLacks() throws {
        #expect(
            try load(["--fetch-outage-deadline", "1h"]).gateArguments == load(["--gate-deadline", "30s"]).gateArguments)
    }

    @Test func hydrationUsesAnIdleDiskUnlessARateIsSet() throws {
        let hydrate: AgentSettings.Hydrate = try load([]).hydrate
        #expect(hydrate.isRateAutomatic)
        #expect(hydrate.rateBytesPerSecond == 104_857_600)
        #expect(try load(["--hydrate-rate", "100MiB/s"]).hydrate.isRateAutomatic == false)
    }

    @Test func containersAreHydratedEarlyUnlessADelayIsSet() throws {
        let hydrate: AgentSettings.Hydrate = try load([]).hydrate
        #expect(hydrate.containerDelay == .seconds(1) && hydrate.delay == .seconds(10))
        #expect(try load(["--hydrate-delay", "10s"]).hydrate.containerDelay == .seconds(10))
    }
}

import FetchScheduling
import Fetching
import Settings
import Testing

@testable import Agent

@Suite struct FetchSettingsTests {
    @Test func theDefaultsAreThoseThatTheSimulatorRuns() {
        var limits = FetchEngine.Settings(.defaults).limits
        (limits.outage, limits.deadline) = (nil, FetchLimits().deadline)
        #expect(limits == FetchLimits())
    }

    @Test func anExplicitNumberOfRequestsIsALimit() {
        var settings = AgentSettings.defaults
        (settings.fetch.parallel, settings.fetch.isParallelAutomatic) = (16, false)
        let limits = FetchEngine.Settings(settings).limits
        #expect([limits.demandRanges, limits.speculativeRanges, limits.maxRegistryRanges] == [8, 3, 4])
    }

    @Test func memoryBoundsTheArenaAndTheRequests() {
        let fetching = FetchEngine.Settings(.defaults)
        #expect(fetching.slots.bytes == 128 << 20 && fetching.limits.maxRanges == 64)
        #expect(fetching.limits.maxRanges <= fetching.slots.sourceSlots && fetching.slots.slots <= 1024)
    }
}

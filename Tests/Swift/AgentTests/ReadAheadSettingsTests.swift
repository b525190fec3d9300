import FetchScheduling
import Fetching
import Settings
import Testing

@testable import Agent

@Suite struct ReadAheadSettingsTests {
    @Test func theDefaultWindowMayGrowForADistantSource() {
        #expect(FetchEngine.Settings(.defaults).readAhead == ReadAheadDetector.Limits())
    }

    @Test func anExplicitWindowLimitsAllReadAhead() throws {
        var settings = AgentSettings.defaults
        (settings.readAheadWindowMaxBytes, settings.isReadAheadWindowAutomatic) = (8 << 20, false)
        let limits = try #require(FetchEngine.Settings(settings).readAhead)
        #expect(
            [limits.maxWindowBytes, limits.maxDistantWindowBytes, limits.maxAroundBytes].allSatisfy { $0 == 8 << 20 })
        settings.readAheadWindowMaxBytes = 0
        #expect(FetchEngine.Settings(settings).readAhead == nil)
    }
}

import AgentTelemetry
import ControlAPI
import HTTPTransfer
import RegistryClient
import Testing

@testable import Agent

@Suite struct MirrorReachTests {
    @Test func onlyAHostThatHasNeverRespondedIsReported() {
        let metrics = AgentMetrics()
        let results: [(host: String, result: String)] = [
            ("blocked", TransferError.Code.connectTimeout.rawValue), ("left", TransferError.Code.cancelled.rawValue),
            ("flaky", TransferError.Code.connect.rawValue), ("flaky", "unauthorized"),
        ]
        for (host, result) in results {
            metrics.observe(.exchange(host: host, operation: .manifest, result: result, bytes: 0, elapsed: .zero))
        }
        let found: [String] = MirrorReach.checks(of: metrics.hosts).map(\.found)
        #expect(found.count == 1 && found[0].hasPrefix("the agent cannot reach blocked (connect_timeout)"))
    }

    @Test func aHostThatIsNoLongerAskedIsNotReported() {
        let metrics = AgentMetrics()
        for (host, result) in [("blocked", TransferError.Code.connect.rawValue), ("locked", "unauthorized")] {
            metrics.observe(.exchange(host: host, operation: .blob, result: result, bytes: 0, elapsed: .zero))
        }
        let now: ContinuousClock.Instant = .now
        #expect(MirrorReach.checks(of: metrics.hosts, now: now.advanced(by: .seconds(82_800))).count == 2)
        #expect(MirrorReach.checks(of: metrics.hosts, now: now.advanced(by: .seconds(90_000))).isEmpty)
    }

    @Test func aHostThatHasDeniedEveryDownloadIsReported() {
        let metrics = AgentMetrics()
        for (host, result) in [("locked", "unauthorized"), ("challenging", "unauthorized"), ("challenging", "ok")] {
            metrics.observe(.exchange(host: host, operation: .blob, result: result, bytes: 0, elapsed: .zero))
        }
        let found: [String] = MirrorReach.checks(of: metrics.hosts).map(\.found)
        #expect(found.count == 1 && found[0].hasPrefix("locked has denied all"))
    }
}

import ChunkCore
import Testing

@testable import Fetching

@Suite struct EngineHeartbeatTests {
    private var heartbeat = EngineHeartbeat(deadline: .seconds(25))

    private mutating func beats(_ seconds: Double...) -> [Bool] {
        seconds.map { heartbeat.beat(at: .seconds($0)) != nil }
    }

    @Test mutating func oneIsSentEverySecondAndOnEveryConnection() {
        #expect(beats(0, 0.5, 1, 1.5) == [true, false, true, false])
        heartbeat.restart(at: .seconds(1.6))
        #expect(heartbeat.beat(at: .seconds(1.6)) == .heartbeat(nextWithinMilliseconds: 3000))
    }

    @Test func aShortDeadlineOutlastsTheSilenceThatCountsAsAHang() {
        var quick = EngineHeartbeat(deadline: .milliseconds(1250))
        #expect(quick.beat(at: .zero) == .heartbeat(nextWithinMilliseconds: 750))
    }

    @Test mutating func aHangCountsForOneDeadline() {
        _ = beats(0, 1, 2)
        #expect(!heartbeat.hasHungRecently(at: .seconds(3)) && heartbeat.hasHungRecently(at: .seconds(40)))
        for second in 40...64 { _ = beats(Double(second)) }
        #expect(heartbeat.hasHungRecently(at: .seconds(64)) && !heartbeat.hasHungRecently(at: .seconds(65)))
    }
}

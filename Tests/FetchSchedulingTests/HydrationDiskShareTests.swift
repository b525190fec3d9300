import FetchScheduling
import Testing

@Suite struct HydrationDiskShareTests {
    private static let limit: UInt64 = 100 << 20

    /// Hydrates for a minute onto a disk whose bandwidth depends on the time. Returns the mean rate of its last 20 s.
    private func steadyRate(latency: Duration = .milliseconds(5), bandwidth: (Duration) -> Double) -> Double {
        var (share, syncEnd): (HydrationDiskShare, Duration?) = (HydrationDiskShare(), nil)
        var (unsynced, counted): (Int, Int) = (0, 0)
        for step in 0..<6000 {
            let now: Duration = .milliseconds(10 * step)
            if let end: Duration = syncEnd, now >= end {
                share.endSync(now: now)
                syncEnd = nil
            }
            if !share.isBehind(now: now) {
                let bytes: Int = Int(min(Self.limit, share.rate ?? .max)) / 100
                share.noteWritten(bytes, now: now)
                unsynced += bytes
                if step >= 4000 { counted += bytes }
            }
            if share.beginSync(now: now) {
                syncEnd = now + latency + .seconds(Double(unsynced) / bandwidth(now))
                unsynced = 0
            }
        }
        return Double(counted) / 20
    }

    @Test(arguments: [60e6, 125e6, 250e6]) func aSlowDiskKeepsThreeQuartersOfItsBandwidth(bandwidth: Double) {
        #expect((0.22...0.25).contains(steadyRate { _ in bandwidth } / bandwidth))
    }

    @Test func aFastDiskLimitsNothingEvenIfItsSyncsHaveLatency() {
        #expect(steadyRate(latency: .milliseconds(100)) { _ in 1e9 } > 0.99 * Double(Self.limit))
    }

    @Test func theRateFollowsTheBandwidthThatOthersLeave() {
        #expect(steadyRate { $0 < .seconds(30) ? 1e9 : 100e6 } <= 25e6)
        #expect(steadyRate { $0 < .seconds(30) ? 10e6 : 1e9 } > 0.99 * Double(Self.limit))
    }

    @Test func aStalledSyncPausesHydrationButDoesNotEndIt() {
        var share: HydrationDiskShare = HydrationDiskShare()
        share.noteWritten(4096, now: .zero)
        let began: [Bool] = [999, 1000, 3000].map { share.beginSync(now: .milliseconds($0)) }
        #expect(began == [false, true, false])
        #expect(!share.isBehind(now: .milliseconds(1400)) && share.isBehind(now: .seconds(2)))
        share.endSync(now: .seconds(60))
        #expect(share.rate == HydrationDiskShare.minimumRate && !share.isBehind(now: .seconds(60)))
    }
}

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

    /// The same on 125 MB/s with counters, which `others` advances every millisecond. Also returns the largest sync.
    private func run(others: (inout DiskActivity, Duration) -> Void) -> (share: Double, largest: Int) {
        var share = HydrationDiskShare()
        var activity = DiskActivity()
        var syncEnd: Duration?
        var unsynced: Int = 0
        var syncs: [Int] = []
        for step in 0..<60_000 {
            let now: Duration = .milliseconds(step)
            others(&activity, now)
            if let end: Duration = syncEnd {
                activity.writes += 1
                activity.writtenBytes += 125e3
                if now >= end {
                    share.endSync(now: now) { activity }
                    syncEnd = nil
                }
            }
            let bytes: Int = min(share.room(inFlight: 0), Int(share.rate ?? 400_000_000) / 1000)
            if bytes > 0, !share.isBehind(now: now) {
                share.noteWritten(bytes, now: now)
                unsynced += bytes
            }
            if share.beginSync(now: now, activity: { activity }) {
                syncEnd = now + .milliseconds(5) + .seconds(Double(unsynced) / 125e6)
                if step >= 40_000 { syncs.append(unsynced) }
                unsynced = 0
            }
        }
        return (Double(syncs.reduce(0, +)) / 20 / 125e6, syncs.max() ?? 0)
    }

    @Test func anIdleDiskIsUsedInShortSyncs() {
        let result = run { activity, now in activity.writes += now < .seconds(30) ? 1 : 0.02 }
        #expect(result.share > 0.75 && result.largest <= HydrationDiskShare.batchBytes)
    }

    @Test func writersAndSlowReadersGetTheDiskBack() {
        for counter in [\DiskActivity.writes, \.writtenBytes, \.readMilliseconds] {
            let result = run { activity, now in if now > .seconds(37) { activity[keyPath: counter] += 10_000 } }
            #expect((0.2...0.26).contains(result.share))
        }
    }

    @Test func theKernelsCountersAreParsed() throws {
        let found = try #require(DiskActivity(stat: "   1   2 3 4 5 6 7 8 0 10 11\n"))
        #expect([found.reads, found.readMilliseconds, found.writes, found.writtenBytes] == [1, 4, 5, 3584])
        #expect(DiskActivity(stat: "") == nil)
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

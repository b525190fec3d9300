import ChunkCore
import Testing

@testable import FetchScheduling

@Suite struct StartWaitTests {
    /// A pull of blobs without a trace. Sizes are in megabytes.
    private struct Pull {
        var missing: [Double]
        var wait: StartWait
        var seconds: Double = 0

        init(_ megabytes: [Double], isUndisturbed: Bool = true) {
            missing = megabytes
            wait = StartWait(Self.needs(megabytes), isUndisturbed: isUndisturbed, now: .zero)
        }

        static func needs(_ megabytes: [Double]) -> [StartWait.Need] {
            megabytes.map { StartWait.Need(missing: $0 * 1e6, share: StartDemand.assumedShare) }
        }

        /// Runs until there is a verdict. `rate` has the megabytes per second of a blob at a time.
        mutating func run(latency: Double = 0, rate: (_ blob: Int, _ seconds: Double) -> Double) -> StartWait.Verdict {
            let step: Double = 0.01
            while wait.verdict == .wait {
                var wanted: [Double] = wait.beginRound().map { $0 / 1e6 }
                let firstByte: Double = seconds + latency
                while wait.verdict == .wait, wanted.contains(where: { $0 > 0 }) {
                    seconds += step
                    for blob in wanted.indices where wanted[blob] > 0 && seconds > firstByte {
                        let arrived: Double = min(wanted[blob], rate(blob, seconds) * step)
                        (wanted[blob], missing[blob]) = (wanted[blob] - arrived, missing[blob] - arrived)
                    }
                    wait.observe(Self.needs(missing), now: .seconds(seconds))
                }
                if wait.verdict == .wait { wait.endRound(hasFailed: false) }
            }
            return wait.verdict
        }
    }

    @Test func aSmallImageIsNotMeasured() {
        #expect(Pull([2, 3]).wait.verdict == .proceed)
        #expect(Pull([]).wait.verdict == .proceed)
        #expect(Pull(Array(repeating: 1, count: 20)).wait.verdict == .wait, "small layers add up")
    }

    @Test(arguments: [0.002, 0.02, 0.15]) func aFastSourceCostsOneShortRequest(latency: Double) {
        var pull = Pull([150, 50, 1])
        #expect(pull.run(latency: latency) { _, _ in 100 } == .proceed)
        #expect(pull.seconds <= latency + 0.03 && 201 - pull.missing.reduce(0, +) <= 2.6, "\(pull)")
    }

    @Test(arguments: zip([24, 2400, 8], [0.5, 50, 0.05]))
    func aSlowSourceDelaysThePullUntilTheRestIsShort(megabytes: Double, rate: Double) {
        var pull = Pull([megabytes])
        #expect(pull.run(latency: 0.02) { _, _ in rate } == .proceed)
        let rest: Double = pull.missing[0] * StartDemand.assumedShare / rate
        #expect((3...5).contains(rest), "\(pull)")
    }

    @Test func aFastLayerDoesNotHideASlowOne() {
        var pull = Pull([200, 24])
        #expect(pull.run { blob, _ in blob == 0 ? 500 : 0.5 } == .proceed)
        #expect(pull.missing[1] <= 10, "\(pull)")
    }

    /// A peer has a part of the image, or another pull leaves the link for a moment.
    @Test func aShortBurstDoesNotEndTheWait() {
        var pull = Pull([100])
        #expect(pull.run { _, seconds in (10..<10.5).contains(seconds) ? 50 : 0.5 } == .proceed)
        #expect(pull.missing[0] <= 10, "\(pull)")
    }

    @Test func theWaitEndsWhenTheSourceBecomesFast() {
        var pull = Pull([1000])
        #expect(pull.run { _, seconds in seconds < 60 ? 1 : 100 } == .proceed)
        #expect(pull.seconds < 68 && pull.missing[0] > 300, "\(pull)")
    }

    @Test func aChunkThatWasOnItsWayIsNoRate() {
        var pull = Pull([24], isUndisturbed: false)
        #expect(pull.run { _, seconds in seconds < 0.015 ? 100 : 0.5 } == .proceed)
        #expect(pull.missing[0] <= 10, "\(pull)")
    }

    @Test func aStalledSourceFailsThePullWhenContainerdWould() {
        var resumed = Pull([24])
        #expect(resumed.run { _, seconds in (5..<200).contains(seconds) ? 0 : 0.5 } == .proceed)
        var stalled = Pull([24])
        #expect(stalled.run { _, seconds in seconds < 5 ? 0.5 : 0 } == .fail)
        #expect((304..<306).contains(stalled.seconds))
    }

    @Test func aTraceSaysWhatIsReadAndInWhichOrder() {
        let demand = StartDemand(
            Blobs.layout(chunks: 100, size: 4096), traced: [50..<54, 7..<9, 99..<200], position: 0.3)
        #expect(demand.need { $0 == 51 } == StartWait.Need(missing: 6 * 4096, share: 1))
        #expect(demand.next(bytes: 3 * 4096 + 1) { $0 == 51 } == [50..<51, 52..<54, 7..<8])
        #expect(demand.next(bytes: 0) { _ in false } == [])
    }

    @Test func withoutATraceAnyChunkMayBeRead() {
        let demand = StartDemand(Blobs.layout(chunks: 100, size: 4096), traced: nil, position: 0.985)
        #expect(demand.need { (10..<30).contains($0) }.bytes == 20 * 4096)
        #expect(demand.next(bytes: 3 * 4096) { _ in false } == [98..<100, 0..<1])
    }

    @Test func aLearnedTraceLeavesTheOtherChunksInTheWait() throws {
        let layout = Blobs.layout(chunks: 100, size: 4096)
        let parts = StartDemand.parts(of: layout, learned: [99..<100, 1..<20], position: 0.985)
        #expect(parts.map { $0.need { _ in false }.bytes / 4096 } == [20, 20])
        #expect(
            parts.map { $0.next(bytes: 3 * 4096) { _ in false } } == [[99..<100, 1..<3], [98..<99, 0..<1, 20..<21]])
        let stream = try #require(BlobLayout(layout.index, archive: [.init(chunks: 0..<100, stored: 0..<204_800)]))
        #expect(
            StartDemand.parts(of: stream, learned: [], position: 0).map { $0.need { _ in false }.bytes } == [204_800])
    }

    @Test func aStreamIsNeededWhole() throws {
        let index: ChunkIndex = Blobs.layout(chunks: 100, size: 4096).index
        let layout = try #require(BlobLayout(index, archive: [.init(chunks: 0..<100, stored: 0..<204_800)]))
        #expect(StartDemand(layout, traced: [99..<100], position: 0.5).need { _ in false }.bytes == 204_800)
        #expect(StartDemand(layout, traced: [], position: 0.5).need { _ in false }.bytes == 0)
    }

    @Test func aSourceThatRefusesFailsThePullSooner() {
        var wait: StartWait = Pull([24]).wait
        for seconds in 1...30 {
            #expect(wait.verdict == .wait)
            _ = wait.beginRound()
            wait.observe(Pull.needs([24]), now: .seconds(seconds))
            wait.endRound(hasFailed: true)
        }
        #expect(wait.verdict == .fail)
    }
}

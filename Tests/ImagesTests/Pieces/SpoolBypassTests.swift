import ChunkCore
import Testing

@testable import Images

struct SpoolBypassTests {
    @Test func onlyPiecesJustAheadOfTheUploadStayInMemory() {
        func passed(_ progress: SpoolBypass.Progress) -> [Int] {
            (0..<200).filter { progress.decide($0, isDiskSlow: false, elapsed: .zero) != .write }
        }
        #expect(passed(.init(next: 0)).isEmpty)
        #expect(passed(.init(next: 60)) == Array(64..<76))
        #expect(passed(.init(next: 100)) == Array(100..<116))
        #expect(passed(.init(next: 100, isOver: true)).isEmpty)
    }

    @Test func aPullWaitsOnlyForAnIndexerThatIsFasterThanItsDisk() {
        let progress = SpoolBypass.Progress(next: 100, due: .seconds(10))
        #expect(progress.decide(116, isDiskSlow: true, elapsed: .seconds(11)) == .wait)
        #expect(progress.decide(116, isDiskSlow: true, elapsed: .seconds(13)) == .write)
        #expect(progress.decide(116, isDiskSlow: false, elapsed: .seconds(11)) == .write)
    }

    @Test func aFastStartDoesNotExcuseATrickle() {
        var progress = SpoolBypass.Progress()
        progress.reach(1000, elapsed: .seconds(10))
        let late = (1...30).first { second in
            progress.reach(1000 + second, elapsed: .seconds(10 + second))
            return progress.isTooSlow(elapsed: .seconds(10 + second))
        }
        #expect(late == 12)
        progress.reach(2000, elapsed: .seconds(23))
        #expect(progress.decide(2000, isDiskSlow: true, elapsed: .seconds(23)) == .write)
    }

    @Test(arguments: [(90, 936), (200, 0)])
    func aSlowRegistryLeavesAllPiecesForPeers(millisecondsPerPiece: Int, passed: Int) {
        var progress = SpoolBypass.Progress()
        let count = (0..<1000).count { number in
            let elapsed = Duration.milliseconds(number * millisecondsPerPiece)
            progress.reach(number, elapsed: elapsed)
            return progress.decide(number, isDiskSlow: false, elapsed: elapsed) == .pass
        }
        #expect(count == passed)
    }

    @Test(.timeLimit(.minutes(1))) func peersDoNotWaitForOtherLayers() async throws {
        let bypass = SpoolBypass(try #require(Digest(rawBytes: [UInt8](repeating: 1, count: 32)))) { _ in }
        let pull = ArrivingLayers([:])
        _ = bypass.take(1)
        bypass.end()
        #expect(try await bypass.delay(of: pull) == .image)
        pull.endPull()
        #expect(try await bypass.delay(of: pull) == nil)
    }

    @Test(.timeLimit(.minutes(1))) func peersDoNotWaitForAStalledUpload() async throws {
        let blob = try #require(Digest(rawBytes: [UInt8](repeating: 1, count: 32)))
        let bypass = SpoolBypass(blob, clock: { .seconds(11) }, onPass: { _ in })
        #expect(try await bypass.delay(of: ArrivingLayers([:])) == .layer)
    }

    @Test func aLayerThatFitsInThePageCacheDelaysNothing() {
        let vmstat = Array("nr_dirty_threshold 9\nnr_dirty_background_threshold 1000000\npgpgin 1\n".utf8)
        #expect(!SpoolBypass.exceedsPageCache(1 << 30, vmstat: vmstat))
        #expect(SpoolBypass.exceedsPageCache(100 << 30, vmstat: vmstat))
        #expect(SpoolBypass.exceedsPageCache(1 << 30, vmstat: nil))
    }
}

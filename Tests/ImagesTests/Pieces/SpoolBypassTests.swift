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
        let progress = SpoolBypass.Progress(next: 100)
        #expect(progress.decide(116, isDiskSlow: true, elapsed: .seconds(11)) == .wait)
        #expect(progress.decide(116, isDiskSlow: true, elapsed: .seconds(13)) == .write)
        #expect(progress.decide(116, isDiskSlow: false, elapsed: .seconds(11)) == .write)
    }

    @Test func aLayerThatFitsInThePageCacheDelaysNothing() {
        let vmstat = Array("nr_dirty_threshold 9\nnr_dirty_background_threshold 1000000\npgpgin 1\n".utf8)
        #expect(!SpoolBypass.exceedsPageCache(1 << 30, vmstat: vmstat))
        #expect(SpoolBypass.exceedsPageCache(100 << 30, vmstat: vmstat))
        #expect(SpoolBypass.exceedsPageCache(1 << 30, vmstat: nil))
    }
}

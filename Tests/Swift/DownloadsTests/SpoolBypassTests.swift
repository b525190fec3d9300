import Testing

@testable import Downloads

struct SpoolBypassTests {
    @Test func onlyPiecesJustAheadOfTheUploadStayInMemory() {
        func passed(_ progress: SpoolBypass.Progress) -> [Int] {
            (0..<200).filter { progress.decide($0, elapsed: .zero) == .pass }
        }
        #expect(passed(.init(next: 100)) == Array(100..<116))
        #expect(passed(.init(next: 100, isOver: true)).isEmpty)
    }

    @Test func aPullWaitsOnlyForAnIndexerThatIsFasterThanItsDisk() {
        let progress = SpoolBypass.Progress(next: 100)
        #expect(progress.decide(116, elapsed: .seconds(11)) == .wait)
        #expect(progress.decide(116, elapsed: .seconds(13)) == .write)
    }

    @Test func aLayerThatFitsInThePageCacheDelaysNothing() {
        let vmstat = Array("nr_dirty_threshold 9\nnr_dirty_background_threshold 1000000\npgpgin 1\n".utf8)
        #expect(!SpoolBypass.exceedsPageCache(1 << 30, vmstat: vmstat))
        #expect(SpoolBypass.exceedsPageCache(100 << 30, vmstat: vmstat))
        #expect(SpoolBypass.exceedsPageCache(1 << 30, vmstat: nil))
    }
}

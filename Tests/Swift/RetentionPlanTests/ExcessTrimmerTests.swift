import ChunkCore
import RetentionPlan
import Testing

@Suite struct ExcessTrimmerTests {
    private let images: [Digest] = (0..<10).compactMap { Digest(hex: String(repeating: "\($0)", count: 64)) }
    private var trimmer = ExcessTrimmer()

    /// Image n has one layer with an excess of n bytes.
    private mutating func choose(_ overrun: UInt64, of count: Int = 10, at seconds: Int = 0, lastCopy: Int = 0) {
        let layers: [ExcessTrimmer.Layer] = (0..<count).map {
            ExcessTrimmer.Layer(id: WireID(images[$0]), images: [images[$0]], excess: UInt64($0))
        }
        let last = WireID(images[lastCopy])
        trimmer.choose(among: layers, overrun: overrun, isDiskFull: false, now: .seconds(seconds)) { $0 != last }
    }

    @Test mutating func oneStepFreesEnoughAndSparesLastCopies() {
        choose(20)
        #expect(trimmer.images == Set(images[7...9]))
        #expect(trimmer.layers == Set(images[7...9].map { WireID($0) }))
        choose(20, lastCopy: 9)
        #expect(trimmer.images == Set(images[6...8]))
        choose(100, lastCopy: 9)
        #expect(trimmer.images == Set(images[1...9]))
        choose(0)
        #expect(trimmer.images.isEmpty)
    }

    @Test mutating func onlyAReturnIntoTheBudgetRestartsTheWait() {
        choose(1)
        choose(1, of: 9, at: 119)
        #expect(!trimmer.isOverdue)
        choose(1, of: 8, at: 120)
        #expect(trimmer.isOverdue)
        choose(0, at: 121)
        choose(1, at: 122)
        #expect(!trimmer.isOverdue)
    }
}

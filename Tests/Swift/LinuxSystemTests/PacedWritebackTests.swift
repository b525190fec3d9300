import Glibc
import LinuxSystem
import Testing

@Suite struct PacedWritebackTests {
    private let steps = Monitor<[Range<UInt64>]>([])

    private func awaitSteps(_ count: Int) -> [Range<UInt64>]? {
        steps.wait(until: Monotonic.now.adding(milliseconds: 30_000)) { $0.count >= count ? $0 : nil }
    }

    @Test func rangesAreWrittenInStepsOnceTheFileIsLarge() throws {
        func mebibytes(_ start: UInt64, _ end: UInt64) -> Range<UInt64> { start << 20..<end << 20 }
        let writeback = PacedWriteback(threshold: 7 << 20) { range in steps.update { $0.append(range) } }
        for range in [mebibytes(0, 3), mebibytes(3, 6), mebibytes(8, 8), mebibytes(9, 10)] { try writeback.add(range) }
        #expect(awaitSteps(3) == [mebibytes(0, 4), mebibytes(4, 6), mebibytes(9, 10)])
        try writeback.stop()
    }

    @Test func aWriteErrorIsNeverLost() throws {
        let failure = SystemError(EIO, "sync_file_range")
        let writeback = PacedWriteback(threshold: 0) { range throws(SystemError) in
            steps.update { $0.append(range) }
            throw failure
        }
        try writeback.add(0..<100)
        try #require(awaitSteps(1) != nil)
        #expect(throws: failure) { try writeback.stop() }
        #expect(throws: failure) { try writeback.add(100..<200) }
    }
}

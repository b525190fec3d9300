import Testing

@testable import Gate

@Suite struct SkeletonSyncTests {
    private let minute: Int = 60_000

    @Test(arguments: [nil, 0, 10_000_000] as [UInt64?])
    func aQuietNodeSyncsAfterAMinute(unwritten: UInt64?) {
        #expect(!SkeletonSync.isDue(after: minute - 1, unwritten: unwritten))
        #expect(SkeletonSync.isDue(after: minute, unwritten: unwritten))
    }

    @Test(arguments: [1, 5, 30])
    func aRunningPullIsNotFlushed(minutes: Int) {
        #expect(!SkeletonSync.isDue(after: minutes * minute, unwritten: 1 << 30))
    }

    @Test func aNodeThatAlwaysWritesSyncsEventually() {
        #expect(SkeletonSync.isDue(after: 60 * minute, unwritten: 1 << 30))
    }

    @Test func dirtyAndQueuedPagesCount() {
        let meminfo: String = "Cached: 900 kB\nDirty:      3 kB\nWritebackTmp: 70 kB\nWriteback:  1 kB\n"
        #expect(SkeletonSync.unwrittenBytes(meminfo: meminfo) == 4096)
        #expect(SkeletonSync.unwrittenBytes() != nil)
    }

    @Test(arguments: ["", "Dirty: 1 kB\nWriteback:", "Dirty: 18446744073709551615 kB\nWriteback: 1 kB"])
    func malformedCountersAreUnknown(meminfo: String) { #expect(SkeletonSync.unwrittenBytes(meminfo: meminfo) == nil) }
}

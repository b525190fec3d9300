import ChunkCore
import LinuxSystem
import ReadInterception
import Testing

@testable import Gate

@Suite("Reads that EROFS never makes") struct LongestReadTests {
    @Test func theLongestReadFollowsReadAheadAndHugePages() {
        #expect(Shard.longestRead(readAhead: 512 << 10, pageSize: 4096) == 8 << 20)
        #expect(Shard.longestRead(readAhead: 16 << 20, pageSize: 4096) == 64 << 20)
        #expect(Shard.longestRead(readAhead: 512 << 10, pageSize: 16 << 10) == 128 << 20)
        #expect(Shard.longestRead(readAhead: 512 << 10, pageSize: 64 << 10) == 512 << 20)
    }

    @Test func olderErofsNeedsPagesOfTheBlockSize() {
        #expect(KernelVerdict.erofsTakesBlocks(release: "5.16.0", pageSize: 4096))
        #expect(KernelVerdict.erofsTakesBlocks(release: "6.4.0-1-arm64-16k", pageSize: 16 << 10))
        #expect(!KernelVerdict.erofsTakesBlocks(release: "6.1.0-28-arm64", pageSize: 64 << 10))
        #expect(!KernelVerdict.erofsTakesBlocks(release: "unknown", pageSize: 16 << 10))
    }

    @Test func erofsWithoutFileHandlesIsNotUsed() {
        #expect(!KernelVerdict.erofsHasHandles(release: "5.18.19-051819-generic"))
        #expect(["5.19.0", "6.1.0-28-amd64"].allSatisfy { KernelVerdict.erofsHasHandles(release: $0) })
    }

    @Test func requestsBehindTheFullQueueOfALoopDeviceHaveWaitedToo() {
        var failures = FailedReads()
        let began = Monotonic.now
        let now = began.adding(milliseconds: 30_000)
        for chunk: UInt32 in 1000..<1128 {
            #expect(failures.start(of: [.init(blob: 1, chunk: 0)], pid: 0, now: now) == now)
            failures.failed(.init(blob: 1, chunk: chunk), pid: 0, since: began, now: now)
        }
        #expect(failures.start(of: [.init(blob: 1, chunk: 0)], pid: 0, now: now) == began)
        failures.arrived(blob: 1)
        #expect(failures.start(of: [.init(blob: 1, chunk: 0)], pid: 0, now: now) == now)
    }
}

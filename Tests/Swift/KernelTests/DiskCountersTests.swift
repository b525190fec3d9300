import FetchScheduling
import LinuxSystem
import TestSupport
import Testing

@testable import Fetching

@Suite(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct DiskCountersTests {
    @Test(arguments: LoopFileSystem.Kind.allCases)
    func hydrationSeesWhatOthersWrite(kind: LoopFileSystem.Kind) throws {
        let disk = try LoopFileSystem(kind, size: 64 << 20)
        defer { withExtendedLifetime(disk) {} }
        let counters = try DiskCounters(below: disk.path)
        let before: DiskActivity = try #require(counters.read())
        let size: Int = 4 << 20
        try Command.run("dd", "if=/dev/urandom", "of=\(disk.path)/other", "bs=\(size)", "count=1", "conv=fsync")
        let after: DiskActivity = try #require(counters.read())
        #expect(after.writtenBytes - before.writtenBytes >= Double(size))
    }

    @Test func aFileSystemWithoutADeviceHasNone() throws { #expect(try DiskCounters(below: "/proc").read() == nil) }
}

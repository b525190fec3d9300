@testable import Gate
import LinuxSystem
import Testing

@Suite struct SkeletonRecordTests {
    @Test(arguments: ["/", "/proc/missing", "/dev/null/1s"])
    func aPathWithoutASkeletonHasNoRecord(path: String) throws {
        #expect(try SkeletonRecord.read(at: path) == nil)
    }

    @Test func aFailedReadIsNotTakenForAMissingRecord() {
        #expect(throws: SystemError.self) { try SkeletonRecord.read(at: String(repeating: "/long", count: 1024)) }
    }
}

import ChunkCore
import ControlAPI
import Testing

@testable import Agent

@Suite("What the doctor says about the kernel test") struct KernelDoctorTests {
    @Test func aSoundKernelPassesAndAnOlderGateWarns() {
        #expect(KernelDoctor.check([.kernelDefect: 0]).status == .ok)
        #expect(KernelDoctor.check([:]).status == .warn && KernelDoctor.check([.kernelDefect: 99]).status == .warn)
    }

    @Test func anAvoidedDefectNamesTheEngineAndAFix() {
        let counters: [GateProtocol.Counter: UInt64] = [.kernelDefect: 1, .deviceFiles: 3]
        let check: DoctorCheck = KernelDoctor.check(counters)
        #expect(check.status == .warn && check.found.contains("CVE-2026-31514") && check.found.hasSuffix("is loop"))
        #expect(check.advice.contains("6.12.80"))
    }

    @Test func defectsOfFuseAreReportedByVersionAndEngine() {
        func found(_ release: String, _ way: GateProtocol.ReadWay) -> [Bool] {
            let text = KernelDoctor.fuseCheck([.deviceFiles: way.rawValue], release: release)?.found ?? ""
            return ["CVE-2026-80860", "CVE-2025-68821"].map { text.contains($0) }
        }
        #expect(found("6.12.63+deb13-amd64", .trees) == [true, true])
        #expect(found("6.12.110", .trees) == [true, false] && found("6.9", .deviceFiles) == [true, false])
        #expect(found("6.1.159", .trees) == [false, true])
        for release in ["5.15.0-91-generic", "6.12.111", "7.3.0-rc1", "unknown"] {
            #expect(found(release, .trees) == [false, false], "\(release)")
        }
        #expect(found("6.17.13", .loopDevices) == [false, false] && found("6.17.13", .events) == [false, false])
    }
}

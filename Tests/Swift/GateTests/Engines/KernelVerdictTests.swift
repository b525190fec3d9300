import ChunkCore
import Testing

@testable import Gate

@Suite("What follows from the kernel test") struct KernelVerdictTests {
    private static let unsafe: [KernelVerdict.Reads] = [.shortSucceeds, .failedSucceeds, .untested("no memory")]

    @Test func onlyTwoErrorsAndOneRightReadPass() {
        for bits in 0..<8 {
            let reads = KernelVerdict.Reads(
                wholeIsRight: bits & 1 != 0, shortSucceeds: bits & 2 != 0, failedSucceeds: bits & 4 != 0)
            let verdict = KernelVerdict(reads: reads, release: "7.3.8")
            let defects: [KernelDefect?] = [
                .untested, nil, .shortReads, .shortReads, .failedReads, .failedReads, .shortReads, .shortReads,
            ]
            #expect(verdict.defect == defects[bits])
            #expect(verdict.allowsFileMounts == (bits == 1) && verdict.hasUnsafeFileMounts == (bits != 1))
        }
    }

    @Test func theMetaboxCameWithLinux617() {
        let releases = ["6.1.0-28-amd64", "6.16.12", "unknown", "6.17.0-5-generic", "7.3"]
        #expect(releases.filter { KernelVerdict(reads: .sound, release: $0).hasMetabox } == Array(releases.suffix(2)))
    }

    @Test(arguments: unsafe, EngineName.allCases)
    func noSettingOverrulesTheTest(_ reads: KernelVerdict.Reads, _ name: EngineName) {
        #expect(KernelVerdict(reads: reads, release: "7.3.8").engine(for: name) == (name == .tree ? .tree : .fuse))
    }

    @Test(arguments: EngineName.allCases)
    func aSoundKernelGetsTheConfiguredEngine(_ name: EngineName) {
        #expect(KernelVerdict(reads: .sound, release: "7.3.8").engine(for: name) == name)
    }

    @Test func aKernelWithoutFileBackedMountsHasNoDefect() {
        let verdict = KernelVerdict(reads: .unsupported, release: "6.1.0-37-amd64")
        #expect(verdict.defect == nil && !verdict.allowsFileMounts && !verdict.hasUnsafeFileMounts)
        #expect(EngineName.allCases.map(verdict.engine) == [.fuse, .fuse, .fuse, .loop, .tree])
    }

    @Test(arguments: [
        ("6.12.117+deb13-amd64", false), ("6.14.0-15-generic", true), ("6.18.29", true), ("6.18.30+deb13", false),
        ("6.19.14", true), ("7.0-rc7", true), ("7.0.6", true), ("7.0.7", false), ("7.1-amd64", false), ("", false),
    ])
    func theVersionDecidesAboutSkippedEventsUnlessTheOperatorDoes(release: String, isAffected: Bool) {
        let verdict = KernelVerdict(reads: .sound, release: release)
        #expect(verdict.defect == (isAffected ? .skippedEvents : nil))
        #expect(verdict.engine(for: .auto) == (isAffected ? .fuse : .auto))
        #expect(verdict.engine(for: .fanotify) == .fanotify && verdict.allowsFileMounts)
    }

    @Test(arguments: [
        ("Ubuntu 7.0.0-38.38-generic 7.0.14\n", false), ("Ubuntu 7.0.0-38.38-generic 7.0.6\n", true),
        ("Ubuntu 7.0.0-38.38-generic\n", true), ("Ubuntu 7.0.0-38.38-generic 7.1.9\n", true), ("Ubuntu", true),
        ("", true),
    ])
    func ubuntusKernelsAreJudgedByTheirUpstreamVersion(signature: String, isAffected: Bool) {
        let verdict = KernelVerdict(reads: .sound, release: "7.0.0-38-generic", signature: signature)
        #expect(verdict.engine(for: .auto) == (isAffected ? .fuse : .auto))
        let tested = KernelVerdict(reads: .shortSucceeds, release: verdict.release, signature: signature)
        #expect(tested.engine(for: .auto) == .fuse, "the test has the last word")
    }

    @Test func theMountProofNeedsAnEventAndAFailedRead() {
        #expect(MountProof.flaw(events: 2, succeeded: false, isAbsent: true) == nil)
        #expect(MountProof.flaw(events: 0, succeeded: false, isAbsent: true) == "raise no event")
        #expect(MountProof.flaw(events: 1, succeeded: true, isAbsent: true) == "succeed although they are denied")
        #expect(MountProof.flaw(events: 1, succeeded: true, isAbsent: false) == nil)
    }

    @Test func aProofDeniesOtherThreadsOnlyItsOwnPageOfALoopDevice() {
        let proof = ProofCounter()
        #expect(!proof.note(0..<4096, isOwn: true))
        let foreign = proof.count { #expect(!proof.note(0..<4096, isOwn: false)) }
        let events = proof.count(loopOffset: 5000) {
            #expect(proof.note(4096..<8192, isOwn: false))
            #expect(!proof.note(0..<4096, isOwn: false) && !proof.note(0..<1 << 20, isOwn: false))
        }
        #expect(foreign == 0 && events == 1)
    }

    @Test(arguments: [("0000000000000100", true), ("0000000000400100", true), ("0000000000400200", false), ("", false)])
    func onlyAPendingSIGKILLEndsAWait(mask: String, isKilled: Bool) {
        let status = "Name:\tSigPnd:\t100\nSigPnd:\t\(mask)\nShdPnd:\t0000000000000100\n"
        #expect(KilledReaders.isKilled(status: Array(status.utf8)) == isKilled)
    }
}

import ChunkCore
import Testing

@testable import Gate

@Suite("The choice of an engine") struct EngineChoiceTests {
    private func chosen(_ name: EngineName, needsMarks: Bool) -> String {
        "\(EngineChoice.type(name, needsMarks: needsMarks))"
    }

    @Test func eachNameSelectsItsEngine() {
        #expect(chosen(.fanotify, needsMarks: true) == "FanotifyEngine")
        #expect(chosen(.fuse, needsMarks: false) == "FuseEngine")
        #expect(chosen(.loop, needsMarks: false) == "LoopEngine")
        #expect(chosen(.tree, needsMarks: false) == "TreeEngine")
        #expect(chosen(.auto, needsMarks: false) == "FuseEngine")
    }

    @Test(arguments: EngineName.allCases, [true, false])
    func noNameOverridesTheInterfaceOfLiveMounts(_ name: EngineName, needsMarks: Bool) {
        #expect(EngineChoice.type(name, needsMarks: needsMarks).needsMarks == needsMarks)
    }

    @Test func theReasonNamesWhatHasDecided() {
        func reason(_ name: EngineName, marks: Bool, store: Bool, _ reads: KernelVerdict.Reads = .sound) -> EngineReason
        {
            var options = GateOptions()
            (options.engine, options.hasDescriptorStore) = (name, store)
            return EngineChoice.reason(needsMarks: marks, options, KernelVerdict(reads: reads, release: "7.3.0"))
        }
        #expect(reason(.auto, marks: true, store: true) == .automatic)
        #expect(reason(.auto, marks: false, store: false) == .noDescriptorStore)
        #expect(reason(.auto, marks: false, store: true) == .noEvents)
        #expect(reason(.auto, marks: true, store: false) == .inherited)
        #expect(reason(.fanotify, marks: true, store: false) == .configured)
        #expect(reason(.loop, marks: true, store: true) == .inherited)
        #expect(reason(.fanotify, marks: false, store: true, .shortSucceeds) == .kernel)
    }

    @Test func helpListsEveryName() { #expect(EngineName.list == "auto, fanotify, fuse, loop or tree") }
}

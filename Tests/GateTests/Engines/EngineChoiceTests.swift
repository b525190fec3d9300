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

    @Test func helpListsEveryName() { #expect(EngineName.list == "auto, fanotify, fuse, loop or tree") }
}

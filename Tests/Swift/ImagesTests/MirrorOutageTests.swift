import Catalogue
import ChunkCore
@testable import Images
import Integrity
import Testing

struct MirrorOutageTests {
    let start = ContinuousClock.now
    let pull = PullSourceTable.Key("registry.example/app", SHA256.hash([UInt8]([1])))

    private func running(seconds: Int) -> MirrorOutage {
        var outage = MirrorOutage(started: start)
        for second in 0...seconds { outage.tick(at: start + .seconds(second)) }
        return outage
    }

    private func isHidden(_ outage: MirrorOutage, began: Int, now: Int, hasSameLayer: Bool = true) -> Bool {
        var outage = outage
        return outage.mayHaveHidden(pullOfAge: .seconds(now - began), at: start + .seconds(now)) {
            $0 == pull && hasSameLayer
        }
    }

    @Test func afterAStartOnlyAPullThatTheMirrorSawIsKnown() {
        var outage = running(seconds: 2)
        #expect(isHidden(outage, began: 1, now: 2))
        outage.note(pull, at: start + .seconds(2))
        #expect(!isHidden(outage, began: 1, now: 2))
        #expect(isHidden(outage, began: 1, now: 2, hasSameLayer: false))
    }

    @Test func aRunningAgentMissesNoPull() {
        #expect(!isHidden(running(seconds: 20), began: 20, now: 21))
    }

    @Test(arguments: [2, 600]) func neitherTimeNorAnotherPullClearsOneThatBeganInTheOutage(now: Int) {
        var outage = running(seconds: now)
        outage.note(pull, at: start + .seconds(now))
        #expect(isHidden(outage, began: -1, now: now))
    }

    @Test func aFreezeCountsBeforeAndAfterTheNextTick() {
        var outage = running(seconds: 0)
        outage.note(pull, at: start)
        for second in 1...60 { outage.tick(at: start + .seconds(second)) }
        #expect(isHidden(outage, began: 70, now: 70))
        outage.tick(at: start + .seconds(70))
        #expect(isHidden(outage, began: 70, now: 70))
    }

    @Test func onlyAPullThatTheMirrorSawBeforeAFreezeOutlastsIt() {
        var outage = running(seconds: 60)
        outage.note(pull, at: start + .seconds(59))
        #expect(!isHidden(outage, began: 58, now: 600))
        #expect(isHidden(outage, began: 58, now: 600, hasSameLayer: false))
        #expect(isHidden(outage, began: 65, now: 600))
    }
}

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

    @Test func afterAStartOnlyAPullThatTheMirrorSawIsKnown() {
        var outage = running(seconds: 2)
        let now = start + .seconds(2)
        #expect(outage.mayHaveHidden(at: now) { _ in true })
        outage.note(pull, at: now)
        #expect(!outage.mayHaveHidden(at: now) { $0 == pull })
        #expect(outage.mayHaveHidden(at: now) { $0 != pull })
    }

    @Test func aRunningAgentMissesNoPull() {
        #expect(!running(seconds: 20).mayHaveHidden(at: start + .seconds(21)) { _ in false })
    }

    @Test func aFreezeCountsBeforeAndAfterTheNextTick() {
        var outage = running(seconds: 0)
        outage.note(pull, at: start)
        for second in 1...60 { outage.tick(at: start + .seconds(second)) }
        let now = start + .seconds(70)
        #expect(outage.mayHaveHidden(at: now) { _ in true })
        outage.tick(at: now)
        #expect(outage.mayHaveHidden(at: now) { _ in true })
    }
}

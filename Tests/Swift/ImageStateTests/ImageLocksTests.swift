import ChunkCore
import Concurrency
import ControlAPI
import Integrity
import TestSupport
import Testing

@testable import ImageState

private func digest(_ number: UInt32) -> Digest { SHA256.hash(Array("\(number)".utf8)) }

@Suite(.timeLimit(.minutes(1))) @ImageActor struct ImageLocksTests {
    private let locks = ImageLocks()

    @Test func operationsOnOneImageNeverOverlap() async {
        @ImageActor final class Counter { var (inside, most) = (0, 0) }
        let counter = Counter()
        let tasks = (0..<20).map { _ in
            Task {
                await locks.exclusively(digest(1)) {
                    counter.inside += 1
                    await Task.yield()
                    counter.most = max(counter.most, counter.inside)
                    counter.inside -= 1
                }
            }
        }
        for task in tasks { await task.value }
        #expect(counter.most == 1 && !locks.isBusy(digest(1)))
    }

    @Test func onlyTheLockedImageIsBusy() async {
        await locks.exclusively(digest(1)) {
            #expect(await locks.exclusively(digest(2)) { true })
            #expect(await locks.waitUntilIdle([digest(2)], until: .now))
            #expect(await !locks.waitUntilIdle([digest(1), digest(2)], until: .now + .milliseconds(1)))
        }
    }

    @Test func protectionEndsWithItsLastUserAlsoAfterAnError() async {
        await locks.holding(digest(1)) { @ImageActor in
            await locks.holding(digest(1)) {}
            #expect(locks.held == [digest(1): 1])
        }
        await locks.needing([digest(2)]) {
            try? await locks.needing([digest(2)]) { throw CancellationError() }
            #expect(locks.neededLayers == [[digest(2)]])
        }
        #expect(locks.held.isEmpty && locks.neededLayers.isEmpty)
    }
}

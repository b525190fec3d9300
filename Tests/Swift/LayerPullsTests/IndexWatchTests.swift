import Concurrency
import LinuxSystem
import TestSupport
import Testing

@testable import LayerPulls

@Suite("A download looks for its layer's index")
struct IndexWatchTests {
    private struct DraftLost: Error {}

    @Test func aDownloadDoesNotWaitForTheNextLook() async throws {
        let watch = IndexWatch(backoff: Backoff(first: .seconds(60), limit: .seconds(60))) {
            Issue.record("the download has ended")
            return .never
        }
        let isWritten: Bool? = try await watch.during { true }
        #expect(isWritten == true)
    }

    @Test func anIndexCancelsADownloadThatWaitsForAPiece() async throws {
        let watch = IndexWatch(backoff: Backoff(first: .milliseconds(1), limit: .milliseconds(1))) { .replaced }
        let isWritten: Bool? = try await watch.during {
            _ = await Wait.eventually(.seconds(30)) { Task.isCancelled }
            #expect(Task.isCancelled)
            throw CancellationError()
        }
        #expect(isWritten == nil)
    }

    @Test func theLookThatEndsADownloadIsCompletedFirst() async {
        let events = Monitor<[String]>([])
        let watch = IndexWatch(backoff: Backoff(first: .milliseconds(1), limit: .milliseconds(1))) {
            events.withLock { $0.append($0.isEmpty ? "no index" : "offered") }
            if events.withLock({ $0.count }) == 1 { return .notYet }
            _ = await Wait.eventually(.seconds(30)) { events.withLock { $0.contains("lost") } }
            // Slow on purpose, so that a cancellation would arrive first.
            try? await Task.sleep(for: .milliseconds(20))
            events.withLock { $0.append(Task.isCancelled ? "cancelled" : "stored") }
            return .never
        }
        await #expect(throws: DraftLost.self) {
            try await watch.during {
                _ = await Wait.eventually(.seconds(30)) { events.withLock { $0.contains("offered") } }
                events.withLock { $0.append("lost") }
                throw DraftLost()
            }
        }
        #expect(events.withLock { $0 } == ["no index", "offered", "lost", "stored"])
    }
}

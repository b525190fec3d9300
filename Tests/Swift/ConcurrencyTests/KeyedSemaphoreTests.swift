import Concurrency
import LinuxSystem
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(1))) struct KeyedSemaphoreTests {
    @Test func twoStalledKeysLeaveATurn() async throws {
        let semaphore = KeyedSemaphore(each: 2, all: 4)
        let running = Monitor<[String]>([])
        try await withThrowingTaskGroup(of: Void.self) { group in
            for (key, total) in [("first", 2), ("second", 3)] {
                for _ in 0..<4 {
                    group.addTask {
                        try await semaphore.run(key) {
                            running.withLock { $0.append(key) }
                            // It is cancelled long before.
                            try await Task.sleep(for: .seconds(3600))
                        }
                    }
                }
                #expect(await Wait.eventually(.seconds(30)) { running.withLock { $0.count >= total } })
            }
            let others: [String] = try await semaphore.run("small") { running.withLock { $0 } }
            #expect(others == ["first", "first", "second"])
            group.cancelAll()
        }
    }
}

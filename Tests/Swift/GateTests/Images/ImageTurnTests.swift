import LinuxSystem
import TestSupport
import Testing

@testable import Gate

@Suite struct ImageTurnTests {
    @Test func theOwnerSeesAWaitingThread() throws {
        let turn = ImageTurn()
        let seen: [Bool] = try turn.withLock { _ in
            let alone: [Bool] = [turn.isFree, turn.isContended]
            try LinuxSystem.Thread.start("waiter") { turn.withLock { _ in } }.detach()
            return alone + [Wait.until(.seconds(30)) { turn.isContended }]
        }
        let isFreed: Bool = Wait.until(.seconds(30)) { turn.isFree }
        #expect(seen == [false, false, true])
        #expect(isFreed)
    }
}

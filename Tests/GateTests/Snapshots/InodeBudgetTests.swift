import LinuxSystem
import Testing

@testable import Gate

@Suite struct InodeBudgetTests {
    private let free = Monitor<UInt64>(500)

    private func budget(total: UInt64 = 1000) -> InodeBudget {
        InodeBudget { [free] in .init(free: free.withLock { $0 }, total: total) }
    }

    @Test func aTenthStaysFree() throws {
        #expect(throws: StoreError.self) { try budget().reserve(401, for: .layer(1)) }
        try budget().reserve(400, for: .layer(1))
    }

    @Test func runningBuildsCountWithWhatTheyHaveYetToCreate() throws {
        let budget = budget()
        try budget.reserve(300, for: .layer(1))
        #expect(throws: StoreError.self) { try budget.reserve(101, for: .layer(2)) }
        try budget.spend(200, for: .layer(1))
        free.withLock { $0 -= 200 }
        #expect(throws: StoreError.self) { try budget.reserve(101, for: .layer(2)) }
        try budget.reserve(100, for: .layer(2))
        budget.release(.layer(1))
        try budget.reserve(100, for: .layer(3))
    }

    @Test func aBuildWithAFalseCountEndsAtTheLimit() throws {
        let budget = budget()
        try budget.reserve(1, for: .layer(1))
        try budget.spend(512, for: .layer(1))
        free.withLock { $0 = 99 }
        #expect(throws: StoreError.self) { try budget.spend(512, for: .layer(1)) }
    }

    @Test func aFileSystemWithoutALimitRefusesNothing() {
        free.withLock { $0 = 0 }
        let budget = budget(total: 0)
        #expect(throws: Never.self) {
            try budget.reserve(1 << 32, for: .layer(1))
            try budget.spend(512, for: .layer(1))
        }
    }
}

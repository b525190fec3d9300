import LinuxSystem
import TestSupport
import Testing

@testable import Gate

/// The threads that hash and write.
@Suite struct WorkerPoolTests {
    /// Holds jobs until it is opened, and records the order in which they began.
    private final class Barrier: Sendable {
        private let state = Monitor((isOpen: false, arrived: [Int]()))

        func arrive(_ number: Int) {
            state.update { $0.arrived.append(number) }
            _ = state.wait(until: .now.adding(milliseconds: 120_000)) { $0.isOpen ? true : nil }
        }

        func open() { state.update { $0.isOpen = true } }

        /// The jobs that have begun, once there are `count`.
        func arrivals(_ count: Int) -> [Int]? {
            state.wait(until: .now.adding(milliseconds: 60_000)) { $0.arrived.count >= count ? $0.arrived : nil }
        }
    }

    @Test func threadsGrowToTheLimitUnderLoadAndEndWhenIdle() throws {
        let (pool, barrier) = (WorkerPool("test", threads: 1...8, capacity: 100, bufferSize: 4096), Barrier())
        try pool.start()
        #expect(pool.threadCount == 1)
        for number in 0..<20 {
            pool.add { buffer in
                buffer.storeBytes(of: number, as: Int.self)
                barrier.arrive(number)
            }
        }
        #expect(barrier.arrivals(8)?.sorted() == Array(0..<8))
        #expect(pool.threadCount == 8)
        barrier.open()
        #expect(barrier.arrivals(20)?.sorted() == Array(0..<20))
        #expect(Wait.until(.seconds(60)) { pool.threadCount == 1 })
    }

    @Test func urgentJobsGoFirstAndAFullQueueRefuses() throws {
        let (pool, barrier) = (WorkerPool("test", threads: 1...1, capacity: 4), Barrier())
        try pool.start()
        pool.add { _ in barrier.arrive(0) }
        #expect(barrier.arrivals(1) == [0])
        let taken = (1...5).map { number in pool.add(isUrgent: number > 2) { _ in barrier.arrive(number) } }
        #expect(taken == [true, true, true, true, false])
        barrier.open()
        #expect(barrier.arrivals(5) == [0, 3, 4, 1, 2])
    }

    @Test func jobsThatAreAddedBeforeTheStartWaitForTheOnlyThread() throws {
        let (pool, barrier) = (WorkerPool("test", threads: 1...1, capacity: 2), Barrier())
        let taken = (1...3).map { number in pool.add { barrier.arrive(number) } }
        #expect(taken == [true, true, false] && pool.count == 2 && !pool.hasRoom)
        try pool.start()
        #expect(barrier.arrivals(1) == [1] && pool.threadCount == 1 && pool.count == 2)
        barrier.open()
        #expect(barrier.arrivals(2) == [1, 2])
    }

    @Test func itemsThatWaitAreBatchedByCountAndSize() throws {
        let (pool, barrier) = (WorkerPool("test", threads: 1...1, capacity: 4, bufferSize: 100), Barrier())
        try pool.start()
        let batches = JobBatches<Int>(in: pool, isUrgent: false, maxCount: 3)
        func add(_ digit: Int, bytes: Int) -> Bool {
            batches.add(digit, bytes: bytes) { digits, _ in barrier.arrive(digits.reduce(0) { $0 * 10 + $1 }) }
        }
        #expect(add(1, bytes: 1) && barrier.arrivals(1) == [1], "an item does not wait for others")
        let taken = zip(2..., [1, 1, 1, 60, 40, 101, 1, 100]).map { add($0, bytes: $1) }
        #expect(taken == [true, true, true, true, true, true, true, false])
        barrier.open()
        #expect(barrier.arrivals(5) == [1, 234, 56, 7, 8])
    }

    @Test func itemsAreNotBatchedWhileThreadsAreLeft() throws {
        let (pool, barrier) = (WorkerPool("test", threads: 1...4, capacity: 4), Barrier())
        let batches = JobBatches<Int>(in: pool, isUrgent: false, maxCount: 4)
        try pool.start()
        let taken = (0..<4).map { batches.add($0, bytes: 0) { items, _ in barrier.arrive(items.count) } }
        #expect(!taken.contains(false) && barrier.arrivals(4) == [1, 1, 1, 1])
        barrier.open()
    }

    @Test func anIdleThreadReleasesItsBuffer() throws {
        let (pool, barrier) = (WorkerPool("test", threads: 1...1, capacity: 1, bufferSize: 4096), Barrier())
        try pool.start()
        pool.add { buffer in
            buffer[0] = 1
            barrier.arrive(Int(bitPattern: buffer.baseAddress))
        }
        let byte = try #require(barrier.arrivals(1).flatMap { UnsafePointer<UInt8>(bitPattern: $0[0]) })
        #expect(byte.pointee == 1)
        barrier.open()
        #expect(Wait.until(.seconds(60)) { byte.pointee == 0 })
    }

    @Test func aKeyKeepsItsOrderAndHoldsUpNoOther() throws {
        let (queues, barrier) = (SerialQueues<String>("test", threads: 4, capacity: 4), Barrier())
        try queues.start()
        let taken = ["a", "a", "a", "b", "c"].enumerated().map { number, key in
            queues.add(key) { _ in barrier.arrive(number) }
        }
        #expect(taken == [true, true, true, true, false])
        #expect(barrier.arrivals(2)?.sorted() == [0, 3])
        #expect(queues.busyKeys.sorted() == ["a", "b"])
        barrier.open()
        #expect(barrier.arrivals(4)?.suffix(2) == [1, 2])
        #expect(Wait.until(.seconds(60)) { queues.busyKeys.isEmpty })
    }

    @Test func allDraftsAndOffersLeaveAThreadForAnotherLayer() throws {
        let (queues, barrier) = (SerialQueues<Int>("test", threads: LayerAdmin.maxThreads, capacity: 256), Barrier())
        try queues.start()
        defer { barrier.open() }
        let taken = (0...16 + 16).map { layer in queues.add(layer) { _ in barrier.arrive(layer) } }
        #expect(!taken.contains(false) && barrier.arrivals(33)?.count == 33)
    }

    @Test func aLockedKeyDelaysOnlyThoseWhoNeedIt() throws {
        let (locks, barrier) = (KeyLocks<Int>(), Barrier())
        func hold(_ keys: Set<Int>, as number: Int) throws {
            try LinuxSystem.Thread.start("test") { locks.withLocks(keys) { barrier.arrive(number) } }.detach()
        }
        try hold([1], as: 0)
        #expect(barrier.arrivals(1) == [0])
        try hold([1, 2], as: 1)
        try hold([2], as: 2)
        #expect(barrier.arrivals(2) == [0, 2])
        barrier.open()
        #expect(barrier.arrivals(3) == [0, 2, 1])
    }

    @Test(arguments: [0, 4])
    func aGroupFinishesWithOrWithoutHelp(threads: Int) {
        let group = JobGroup(in: WorkerPool("test", threads: 0...threads, capacity: 8))
        let done = Monitor<[Int]>([])
        for number in 0..<100 { group.add { done.withLock { $0.append(number) } } }
        group.wait()
        #expect(done.withLock { $0.sorted() } == Array(0..<100))
    }
}

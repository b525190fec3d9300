import FetchScheduling
import Testing

@Suite struct SlotQueueTests {
    private static let chunk = 1 << 20
    private var queue = SlotQueue(SlotPool.Limits(memory: 256 << 20, processors: 2))

    private mutating func take(_ range: UInt64, _ rank: FetchRank = .readAhead, yields: Bool = false) -> UInt32? {
        queue.take(.init(range: range, size: Self.chunk, rank: rank, source: .registry, yieldsToReaders: yields))
    }

    /// Sends chunks to the gate until its backlog is full. Range 1000 waits then.
    private mutating func fillBacklog() -> [UInt32] {
        var slots: [UInt32] = []
        while let slot = take(1000) {
            queue.pool.markSent(slot, connection: 1)
            slots.append(slot)
        }
        return slots
    }

    @Test mutating func everyConnectionOfOneRegistryCanReceive() {
        let slots = (1...64).compactMap { take($0) }
        #expect(Set(slots).count == 64)
    }

    @Test mutating func aSlowGateStopsAllButReaders() {
        let sent = fillBacklog()
        let reader = take(1, .demand)
        #expect(sent.count == 16 && reader != nil)
    }

    @Test mutating func eachVerdictResumesOneRangeByRankAndAge() {
        let sent = fillBacklog()
        let early = [take(7), take(2, .background), take(5), take(9, .relayed)]
        #expect(early == [nil, nil, nil, nil])
        var order: [[UInt64]] = []
        for slot in sent.prefix(5) {
            queue.pool.giveBack(slot, connection: 1)
            let ranges = queue.grant()
            order.append(ranges)
            for range in ranges { if let slot = take(range) { queue.pool.markSent(slot, connection: 1) } }
        }
        #expect(order == [[9], [5], [7], [1000], [2]])
    }

    @Test mutating func noRangeKeepsWaitingOnceTheGateIsIdle() {
        _ = fillBacklog()
        for range in UInt64(1)...40 { _ = take(range) }
        queue.pool.reclaim(connection: 1)
        let ranges = queue.grant()
        #expect(ranges == Array(1...40) + [1000])
        for range in ranges { queue.forget(range: range) }
        #expect(queue.pool.isIdle, "slots that were never collected are free again")
    }

    @Test mutating func onlyRangesThatYieldPauseForReaders() {
        queue.isDemandPending = true
        let slots = [take(1, .background, yields: true), take(2, .background), take(3, .demand, yields: true)]
        #expect(slots.map { $0 != nil } == [false, true, true])
        let during = queue.grant()
        queue.isDemandPending = false
        let after = queue.grant()
        #expect(during == [] && after == [1])
    }

    @Test func pagesAndFramesStayWithinTheMemory() {
        let memory = 64 << 20
        let limits = SlotPool.Limits(memory: memory, processors: 2)
        var pool = SlotPool(limits)
        var pages = [Int](repeating: 0, count: limits.slots)
        // One more small chunk stays in each round, so that the large ones move through all slots.
        for round in 0..<limits.slots {
            let source = FetchSource.registry(Origin(registry: round, repository: round))
            var large: [UInt32] = []
            while let slot = pool.take(4 << 20, .demand, from: source, frameSize: 1 << 20) {
                pages[Int(slot)] = 4 << 20
                pool.markDecoding(slot)
                large.append(slot)
            }
            #expect(pages.reduce(large.count << 20, +) <= memory)
            for slot in large { pool.abandon(slot) }
            for slot in exchange(&pool.surplus, with: []) { pages[Int(slot)] = 0 }
            let small = pool.take(4096, .demand, from: source)
            #expect(small != nil)
        }
    }
}

/// The arena's slots and the bytes in them: the room that chunks have between the network and the gate's verdict.
///
/// A range takes a slot when the first byte of a chunk comes. Without a free slot it waits on the wire. Slots are taken
/// last-in first-out, so that few pages are ever touched. A value; the shell guards it.
package struct SlotPool: Sendable {
    package struct Limits: Sendable, Equatable {
        package var slots = 64
        /// Limit of bytes in slots and in their compressed frames at once. One chunk always fits, however large.
        package var bytes = 32 << 20
        /// The part that read-ahead and background may not use, so that a reader's chunk finds room at once.
        package var demandReserveBytes = 8 << 20
        package var demandReserveSlots = 16
        /// The parts that chunks on their way from one registry, or from all peers, may hold, so that slow sources
        /// leave room for the others. A repository without a slot may always take one.
        package var sourceBytes = 12 << 20
        package var sourceSlots = 40
        /// Complete chunks that may wait for a decoder or the gate before only readers get a slot. A reader's chunk
        /// queues behind them.
        package var backlogBytes: Int = 16 << 20

        package init() {}

        /// Limits under which slots and frames occupy at most `memory`. Half of it may be in use, and the other half is
        /// for pages that earlier, larger chunks have left in the slots.
        package init(memory: Int, processors: Int) {
            bytes = memory / 2
            // chunkgate accepts at most 1,024 slots.
            slots = min(1024, max(slots, bytes / (512 << 10)))
            (demandReserveBytes, demandReserveSlots) = (bytes / 4, slots / 4)
            (sourceBytes, sourceSlots) = (bytes / 2, slots / 2)
            backlogBytes = max(backlogBytes, processors * (2 << 20))
        }
    }

    private enum Use: Equatable {
        case free
        /// It is being filled with bytes from this source.
        case filling(SourceLane)
        /// Its frame is complete, and is being decoded.
        case decoding
        /// The gate was told. Its verdict on this connection frees the slot.
        case sent(connection: UInt64)
    }

    /// The source of the bytes in each slot: the gate's verdict is about that source.
    private var sources: [FetchSource?]

    private let limits: Limits
    private var free: [UInt32]
    private var uses: [Use]
    private var sizes: [Int]
    private var used = 0
    private var backlog: Int = 0
    /// The slots that each lane is filling, and their bytes.
    private var filling: [SourceLane: (slots: Int, bytes: Int)] = [:]
    /// The bytes of each slot that have pages, and their sum.
    private var touched: [Int]
    private var touchedBytes: Int = 0
    /// Free slots whose pages the shell has to give back before the next `take`. It empties the list.
    package var surplus: [UInt32] = []

    package init(_ limits: Limits = Limits()) {
        self.limits = limits
        free = (0..<UInt32(limits.slots)).reversed()
        uses = [Use](repeating: .free, count: limits.slots)
        sizes = [Int](repeating: 0, count: limits.slots)
        touched = sizes
        sources = [FetchSource?](repeating: nil, count: limits.slots)
    }

    package var isIdle: Bool { free.count == sizes.count }
    var hasBacklog: Bool { backlog > 0 }
    var backlogRoom: Int { limits.backlogBytes - backlog }

    /// Takes a slot for a chunk of `rawSize` bytes that comes from `source`; nil when it has to wait.
    package mutating func take(
        _ rawSize: Int, _ rank: FetchRank, from source: FetchSource = .registry, frameSize: Int = 0
    ) -> UInt32? {
        let lane = SourceLane(source)
        let size: Int = rawSize + frameSize
        if !isIdle {
            var held: (slots: Int, bytes: Int) = (0, size)
            for (other, part) in filling where other.sharesServer(with: lane) {
                held = (held.slots + part.slots, held.bytes + part.bytes)
            }
            guard filling[lane] == nil || held.slots < limits.sourceSlots && held.bytes <= limits.sourceBytes,
                rank == .demand || backlogRoom > 0
            else { return nil }
            let isReader = rank == .demand
            guard used + size <= limits.bytes - (isReader ? 0 : limits.demandReserveBytes),
                free.count > (isReader ? 0 : limits.demandReserveSlots)
            else { return nil }
        }
        guard let slot = free.popLast() else { return nil }
        sizes[Int(slot)] = size
        used += size
        touchedBytes += max(0, rawSize - touched[Int(slot)])
        touched[Int(slot)] = max(touched[Int(slot)], rawSize)
        set(slot, to: .filling(lane))
        return slot
    }

    /// Marks a slot whose frame has arrived. It no longer counts for its source.
    package mutating func markDecoding(_ slot: UInt32) { set(slot, to: .decoding) }

    /// Marks a slot before the gate is told of it. Its bytes came from `source`.
    package mutating func markSent(_ slot: UInt32, connection: UInt64, from source: FetchSource? = nil) {
        set(slot, to: .sent(connection: connection))
        sources[Int(slot)] = source
    }

    /// Frees a slot after the gate's answer on that connection, or when the gate could not be told. Other answers are
    /// ignored. Returns the source of the bytes.
    @discardableResult
    package mutating func giveBack(_ slot: UInt32, connection: UInt64) -> FetchSource? {
        guard Int(slot) < uses.count, uses[Int(slot)] == .sent(connection: connection) else { return nil }
        let source = sources[Int(slot)]
        release(slot)
        return source
    }

    /// Frees the slot of a chunk that will not be sent.
    package mutating func abandon(_ slot: UInt32) {
        switch uses[Int(slot)] {
        case .filling, .decoding: release(slot)
        case .free, .sent: break
        }
    }

    /// Frees the slots that were sent on a connection which has ended, since no answer will come.
    package mutating func reclaim(connection: UInt64) {
        for slot in uses.indices where uses[slot] == .sent(connection: connection) { release(UInt32(slot)) }
    }

    /// Notes that the shell has given all pages back.
    package mutating func noteEmptied() {
        touched = [Int](repeating: 0, count: touched.count)
        touchedBytes = 0
    }

    private mutating func set(_ slot: UInt32, to use: Use) {
        count(slot, sign: -1)
        uses[Int(slot)] = use
        count(slot, sign: 1)
    }

    private mutating func count(_ slot: UInt32, sign: Int) {
        let bytes: Int = sign * sizes[Int(slot)]
        switch uses[Int(slot)] {
        case .free: break
        case .decoding, .sent: backlog += bytes
        case .filling(let lane):
            let held: (slots: Int, bytes: Int) = filling[lane] ?? (0, 0)
            filling[lane] = held.slots + sign > 0 ? (held.slots + sign, held.bytes + bytes) : nil
        }
    }

    private mutating func release(_ slot: UInt32) {
        set(slot, to: .free)
        if touchedBytes > limits.bytes {
            touchedBytes -= exchange(&touched[Int(slot)], with: 0)
            surplus.append(slot)
        }
        sources[Int(slot)] = nil
        used -= sizes[Int(slot)]
        sizes[Int(slot)] = 0
        free.append(slot)
    }
}

import ChunkCore
import Synchronization

/// The gate's counters: one atomic word each, read by chunkd through `stat`.
final class GateCounters: @unchecked Sendable {
    // @unchecked: every element is an Atomic and the pointer never changes.
    private let values: UnsafeMutablePointer<Atomic<UInt64>>
    private static let size = Int(GateProtocol.Counter.allCases.map(\.rawValue).max() ?? 0) + 1

    init() {
        values = .allocate(capacity: Self.size)
        for number in 0..<Self.size { (values + number).initialize(to: Atomic(0)) }
    }

    deinit {
        values.deinitialize(count: Self.size)
        values.deallocate()
    }

    /// Adds to a counter.
    @inline(__always)
    func add(_ counter: GateProtocol.Counter, _ amount: UInt64 = 1) {
        values[Int(counter.rawValue)].wrappingAdd(amount, ordering: .relaxed)
    }

    subscript(_ counter: GateProtocol.Counter) -> UInt64 {
        values[Int(counter.rawValue)].load(ordering: .relaxed)
    }

    /// All counters with their values.
    var all: [GateProtocol.Counter: UInt64] {
        Dictionary(uniqueKeysWithValues: GateProtocol.Counter.allCases.map { ($0, self[$0]) })
    }
}

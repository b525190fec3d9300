internal import Synchronization

/// What chunksnap counts for chunkd's metrics. Thread-safe.
final class SnapshotCounters: Sendable {
    /// The body of `POST /v1/snapshotter-counters`.
    struct Totals: Encodable, Equatable {
        var errors: [String: UInt64] = Dictionary(
            uniqueKeysWithValues: SnapshotError.Code.allCases.map { ($0.rawValue, 0) })
        var skippedLayers: UInt64 = 0
        var undecidedLayers: UInt64 = 0
    }

    /// Unchanged totals are sent again after this many seconds, because a restarted chunkd has lost them.
    private static let repeatSeconds: Int = 15

    private let totals: Mutex<Totals> = Mutex(Totals())

    func count(_ change: (inout Totals) -> Void) { totals.withLock { change(&$0) } }

    /// Sends the totals within a second of each change. Runs until it is cancelled.
    func report(send: (Totals) async -> Void) async throws {
        var sent: Totals = Totals()
        var age: Int = Self.repeatSeconds
        while true {
            try await Task.sleep(for: .seconds(1))
            age += 1
            let current: Totals = totals.withLock { $0 }
            guard current != sent || age >= Self.repeatSeconds else { continue }
            await send(current)
            (sent, age) = (current, 0)
        }
    }
}

internal import Catalogue
internal import Glibc
internal import Synchronization

/// What chunksnap counts for chunkd's metrics. Thread-safe.
final class SnapshotCounters: Sendable {
    struct Totals: Equatable {
        var errors: [SnapshotError.Code: UInt64] = [:]
        var skippedLayers: UInt64 = 0
        var undecidedLayers: UInt64 = 0

        /// The body of `POST /v1/snapshotter-counters`.
        var json: String {
            let reasons: [String] = SnapshotError.Code.allCases.map { "\"\($0.rawValue)\":\(errors[$0] ?? 0)" }
            return "{\"errors\":{\(reasons.joined(separator: ","))},"
                + "\"skippedLayers\":\(skippedLayers),\"undecidedLayers\":\(undecidedLayers)}"
        }
    }

    /// Unchanged totals are sent again after this many seconds, because a restarted chunkd has lost them.
    private static let repeatSeconds: Int = 15

    private let totals: Mutex<Totals> = Mutex(Totals())

    func count(_ change: (inout Totals) -> Void) { totals.withLock { change(&$0) } }

    /// Sends the totals within a second of each change. Blocks its thread for good.
    func report(send: (Totals) -> Void) -> Never {
        var sent: Totals = Totals()
        var age: Int = Self.repeatSeconds
        while true {
            sleep(1)
            age += 1
            let current: Totals = totals.withLock { $0 }
            guard current != sent || age >= Self.repeatSeconds else { continue }
            send(current)
            (sent, age) = (current, 0)
        }
    }
}

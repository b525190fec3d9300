import Concurrency
import Synchronization

/// The bytes that a long request may still receive under the download limits. The engine grants them, and the source
/// spends them. Thread-safe.
package final class DownloadAllowance: Sendable {
    fileprivate let balance: Atomic<Int>
    fileprivate let granted: Signal = Signal()

    fileprivate init(_ bytes: Int) { balance = Atomic(bytes) }

    /// Deducts received bytes. Returns when they are covered, or when the task is cancelled.
    package func spend(_ bytes: Int) async {
        balance.subtract(bytes, ordering: .relaxed)
        while !Task.isCancelled {
            let generation: UInt64 = granted.generation
            if balance.load(ordering: .relaxed) >= 0 { return }
            await granted.wait(after: generation)
        }
    }
}

/// Charges the unpaid end of a long range to the download limits, in step with the bytes that its source receives.
struct Installments {
    let allowance: DownloadAllowance
    /// The time at which the last installment may be spent. The next one is not charged before.
    private(set) var due: Duration = .zero
    /// The balance to maintain. The range's first part is worth 500 ms at the limit, so this is worth 62 ms: enough
    /// between two turns of the engine, and little to lose if the request fails.
    private let reserve: Int
    private var unpaid: Int
    private var charged: Int = 0

    /// Nil if the scheduler has charged the whole range, as it does for all but long streams under a limit.
    init?(bytes: Int, unpaid: Int) {
        guard unpaid > 0 else { return nil }
        allowance = DownloadAllowance(bytes - unpaid)
        reserve = (bytes - unpaid) / 8
        self.unpaid = unpaid
    }

    /// Grants the installment that is due, and charges the next. `pay` is `FetchScheduler.pay`.
    mutating func advance(now: Duration, pay: (Int) -> (left: Int, wait: Duration)) {
        while now >= due {
            let balance: Int = allowance.balance.add(charged, ordering: .relaxed).newValue
            if charged > 0 { allowance.granted.wake() }
            charged = 0
            let wanted: Int = min(unpaid, reserve - balance)
            guard wanted > 0 else { return }
            let (left, wait): (Int, Duration) = pay(wanted)
            charged = wanted - left
            unpaid -= charged
            due = now + wait
            if charged == 0 { return }
        }
    }
}

import ChunkCore
import Synchronization

/// The hash of bytes that a client got before the node had verified the file. A value.
struct Receipt: Hashable, Sendable {
    /// It lies within one chunk.
    let range: Range<UInt64>
    let digest: Digest
    /// Whether `digest` is the chunk's entry in a chained index, so that checking it needs no read.
    let isChained: Bool
}

/// The unchecked receipts of each client, which its resumed download inherits. Wrong ones stay until they expire.
/// Thread-safe.
final class ReceiptTable: Sendable {
    struct Recipient: Hashable, Sendable {
        let client: String
        let layer: Digest
    }

    private struct Page {
        var receipts: Set<Receipt> = []
        var end: ContinuousClock.Instant
    }

    private static let lifetime: Duration = .seconds(3600)
    /// The oldest recipients are dropped first. 2^18 receipts take about 32 MiB, and cover 256 GiB.
    private static let limits: (recipients: Int, receipts: Int) = (1024, 1 << 18)

    private let pages: Mutex<[Recipient: Page]> = Mutex([:])

    func add(_ receipt: Receipt, for recipient: Recipient) {
        pages.withLock { [now = ContinuousClock.now] pages in
            pages[recipient, default: Page(end: now)].receipts.insert(receipt)
            pages[recipient]?.end = now + Self.lifetime
            while let oldest: Recipient = pages.min(by: { $0.value.end < $1.value.end })?.key, oldest != recipient,
                pages[oldest].map({ $0.end < now }) == true || pages.count > Self.limits.recipients
                    || pages.values.reduce(0, { $0 + $1.receipts.count }) > Self.limits.receipts
            {
                pages[oldest] = nil
            }
        }
    }

    /// Forgets a receipt whose bytes were right.
    func remove(_ receipt: Receipt, for recipient: Recipient) {
        pages.withLock { pages in
            pages[recipient]?.receipts.remove(receipt)
            if pages[recipient]?.receipts.isEmpty == true { pages[recipient] = nil }
        }
    }

    /// The receipts for what a client may have kept of the bytes before `offset`.
    func receipts(of recipient: Recipient, before offset: UInt64) -> [Receipt] {
        guard offset > 0, let page: Page = pages.withLock({ $0[recipient] }), .now < page.end else { return [] }
        return page.receipts.filter { $0.range.lowerBound < offset }
    }
}

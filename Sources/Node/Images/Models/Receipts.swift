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
    struct Holder: Hashable, Sendable {
        let client: String
        let layer: Digest
    }

    private struct Page {
        var receipts: Set<Receipt> = []
        var end: ContinuousClock.Instant
    }

    private static let lifetime: Duration = .seconds(3600)
    /// The oldest holders are dropped first. 2^18 receipts take about 32 MiB, and cover 256 GiB.
    private static let limits: (holders: Int, receipts: Int) = (1024, 1 << 18)

    private let pages: Mutex<[Holder: Page]> = Mutex([:])

    func add(_ receipt: Receipt, for holder: Holder) {
        pages.withLock { [now = ContinuousClock.now] pages in
            pages[holder, default: Page(end: now)].receipts.insert(receipt)
            pages[holder]?.end = now + Self.lifetime
            while let oldest: Holder = pages.min(by: { $0.value.end < $1.value.end })?.key, oldest != holder,
                pages[oldest].map({ $0.end < now }) == true || pages.count > Self.limits.holders
                    || pages.values.reduce(0, { $0 + $1.receipts.count }) > Self.limits.receipts
            {
                pages[oldest] = nil
            }
        }
    }

    /// Forgets a receipt whose bytes were right.
    func remove(_ receipt: Receipt, for holder: Holder) {
        pages.withLock { pages in
            pages[holder]?.receipts.remove(receipt)
            if pages[holder]?.receipts.isEmpty == true { pages[holder] = nil }
        }
    }

    /// The receipts for what a client may have kept of the bytes before `offset`.
    func receipts(of holder: Holder, before offset: UInt64) -> [Receipt] {
        guard offset > 0, let page: Page = pages.withLock({ $0[holder] }), .now < page.end else { return [] }
        return page.receipts.filter { $0.range.lowerBound < offset }
    }
}

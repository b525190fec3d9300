/// A limit on the average of bytes per second. A request is never shortened to fit: it may start once the requests
/// before it are paid for, and is then charged in full.
///
/// A value that asks no clock. Times are durations since a moment before its first use. (The generic cell rate
/// algorithm, ITU-T I.371: one time instead of a level that has to be filled.)
package struct RateLimit: Sendable, Equatable {
    /// The most that an idle limit saves up.
    package static let burst = Duration.milliseconds(250)
    /// Debt with which a reader's request may still start, so that no reader waits until a long read-ahead is paid for.
    package static let readersDebt = Duration.seconds(2)
    /// The longest request. Together with `readersDebt` it bounds the debt. One chunk may be longer.
    package static let longestRequest = Duration.milliseconds(500)

    /// nil is no limit.
    package let bytesPerSecond: UInt64?
    /// The time when everything charged is paid for.
    private var paidAt = Duration.zero

    /// 0 is no limit, too.
    package init(_ bytesPerSecond: UInt64?) { self.bytesPerSecond = bytesPerSecond == 0 ? nil : bytesPerSecond }

    /// The earliest start of a request, maybe in the past; nil is at any time.
    package func opensAt(forReader: Bool) -> Duration? {
        guard bytesPerSecond != nil else { return nil }
        return forReader ? paidAt - Self.readersDebt : paidAt
    }

    /// Charges a request that starts.
    package mutating func charge(_ bytes: Int, now: Duration) { paidAt = max(paidAt, now - Self.burst) + time(bytes) }

    /// Gives back the charge for bytes that did not come.
    package mutating func giveBack(_ bytes: Int) { paidAt -= time(bytes) }

    /// Bytes of the longest request; nil is no limit.
    package var longestRequestBytes: Int? {
        bytesPerSecond.map { Int(clamping: $0) / Int(Duration.seconds(1) / Self.longestRequest) }
    }

    private func time(_ bytes: Int) -> Duration {
        bytesPerSecond.map { .seconds(Double(bytes) / Double($0)) } ?? .zero
    }
}

/// Download limits of a node, in bytes per second as they come over the network; nil is no limit.
package struct DownloadLimits: Sendable, Equatable {
    /// Limit for downloads from registries and peers together.
    package var total: UInt64?
    /// Limit for downloads from registries.
    package var registry: UInt64?
    /// Limit for background fetches from any source: access traces, hydration, prefetch and repair.
    package var prefetch: UInt64?

    package init(total: UInt64? = nil, registry: UInt64? = nil, prefetch: UInt64? = nil) {
        self.total = total
        self.registry = registry
        self.prefetch = prefetch
    }
}

/// The state of `DownloadLimits`. It knows which of them apply to a request, and their common answer.
struct DownloadRates: Sendable {
    private var total = RateLimit(nil)
    private var registry = RateLimit(nil)
    private var prefetch = RateLimit(nil)
    private(set) var isLimited = false

    /// Sets new limits, which start without debt. Unchanged ones keep theirs.
    mutating func change(_ limits: DownloadLimits) {
        if limits.total != total.bytesPerSecond { total = RateLimit(limits.total) }
        if limits.registry != registry.bytesPerSecond { registry = RateLimit(limits.registry) }
        if limits.prefetch != prefetch.bytesPerSecond { prefetch = RateLimit(limits.prefetch) }
        isLimited = [total, registry, prefetch].contains { $0.bytesPerSecond != nil }
    }

    /// Whether peers and the registry share a limit.
    var hasTotal: Bool { total.bytesPerSecond != nil }

    /// The earliest start of a request; nil is at any time.
    func opensAt(_ kind: Kind) -> Duration? {
        limits(kind).compactMap { self[keyPath: $0].opensAt(forReader: kind.rank == .demand) }.max()
    }

    /// The lowest limit that applies; nil is no limit.
    func bytesPerSecond(_ kind: Kind) -> UInt64? { limits(kind).compactMap { self[keyPath: $0].bytesPerSecond }.min() }

    /// The most bytes of one request; nil is no limit.
    func longestRequestBytes(_ kind: Kind) -> Int? {
        limits(kind).compactMap { self[keyPath: $0].longestRequestBytes }.min()
    }

    mutating func charge(_ bytes: Int, _ kind: Kind, now: Duration) {
        for limit in limits(kind) { self[keyPath: limit].charge(bytes, now: now) }
    }

    mutating func giveBack(_ bytes: Int, _ kind: Kind) {
        for limit in limits(kind) { self[keyPath: limit].giveBack(bytes) }
    }

    struct Kind {
        let rank: FetchRank
        let isRegistry: Bool
    }

    private func limits(_ kind: Kind) -> [WritableKeyPath<DownloadRates, RateLimit>] {
        guard isLimited else { return [] }
        return [\.total] + (kind.isRegistry ? [\.registry] : []) + (kind.rank >= .replay ? [\.prefetch] : [])
    }
}

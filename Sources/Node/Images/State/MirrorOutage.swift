/// The last period in which pulls could bypass the mirror, because the agent was not running or was frozen, and the
/// pulls that the mirror has seen. A value.
struct MirrorOutage {
    /// The interval at which a running agent calls `tick`.
    static let tickInterval: Duration = .seconds(1)
    /// The watchdog bypasses a mirror that has been silent for this long.
    private static let silence: Duration = .seconds(3)
    /// Time in which the mirror listens again, and the watchdog returns it to containerd's hosts.
    private static let aftermath: Duration = .seconds(15)

    /// Nil for the outage before this process started.
    private var began: ContinuousClock.Instant?
    private var ended: ContinuousClock.Instant
    private var lastTick: ContinuousClock.Instant
    private var seen: [PullSourceTable.Key: ContinuousClock.Instant] = [:]

    init(started: ContinuousClock.Instant) {
        ended = started
        lastTick = started
    }

    mutating func tick(at now: ContinuousClock.Instant) {
        if now - lastTick >= Self.silence { (began, ended) = (lastTick, now) }
        lastTick = now
    }

    mutating func note(_ pull: PullSourceTable.Key, at now: ContinuousClock.Instant) {
        seen[pull] = now
        if seen.count > PullSourceTable.maxPulls, let oldest = seen.min(by: { $0.value < $1.value }) {
            seen[oldest.key] = nil
        }
    }

    /// Whether a pull that began then has certainly passed through the mirror.
    func wasOver(at start: ContinuousClock.Instant) -> Bool { start >= ended + Self.aftermath }

    /// Whether a running pull may have bypassed the mirror. `couldBe` says whether it could be a given one.
    mutating func mayHaveHidden(
        pullOfAge age: Duration, at now: ContinuousClock.Instant, unless couldBe: (PullSourceTable.Key) -> Bool
    ) -> Bool {
        tick(at: now)
        let start: ContinuousClock.Instant = now - age
        guard !wasOver(at: start) else { return false }
        // What the mirror has seen since then may be another tenant's pull of the same layer.
        if start < ended, start >= began ?? start { return true }
        return !seen.contains { $0.value >= start - Self.aftermath && couldBe($0.key) }
    }
}

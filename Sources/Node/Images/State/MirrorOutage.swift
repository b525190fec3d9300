/// The last time at which pulls could bypass the mirror, because the agent was not running or was frozen, and the pulls
/// that the mirror has seen since. A value.
struct MirrorOutage {
    /// The interval at which a running agent calls `tick`.
    static let tickInterval: Duration = .seconds(1)
    /// The watchdog bypasses a mirror that has been silent for this long.
    private static let silence: Duration = .seconds(3)
    /// Time in which a pull that has bypassed the mirror gets from its first request to its layers.
    private static let aftermath: Duration = .seconds(15)

    private var ended: ContinuousClock.Instant
    private var lastTick: ContinuousClock.Instant
    private var seen: [PullSourceTable.Key: ContinuousClock.Instant] = [:]

    init(started: ContinuousClock.Instant) {
        ended = started
        lastTick = started
    }

    mutating func tick(at now: ContinuousClock.Instant) {
        // A pull that the mirror saw just before a pause may continue after it.
        let oldest: ContinuousClock.Instant = lastTick - Self.aftermath
        seen = seen.filter { $0.value >= oldest }
        if now - lastTick >= Self.silence { ended = now }
        lastTick = now
    }

    mutating func note(_ pull: PullSourceTable.Key, at now: ContinuousClock.Instant) {
        if seen.count < PullSourceTable.maxPulls || seen[pull] != nil { seen[pull] = now }
    }

    /// Whether a running pull may have bypassed the mirror. `couldBe` says whether it could be a given one.
    func mayHaveHidden(at now: ContinuousClock.Instant, unless couldBe: (PullSourceTable.Key) -> Bool) -> Bool {
        let isRecent: Bool = now - ended < Self.aftermath || now - lastTick >= Self.silence
        return isRecent && !seen.keys.contains(where: couldBe)
    }
}

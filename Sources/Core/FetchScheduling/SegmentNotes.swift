import ChunkCore

/// Recent experience with one segment of a blob: which peers are busy, which have it, and which lack it.
struct SegmentNotes: Sendable {
    struct Key: Hashable, Sendable {
        let blob: WireID
        let segment: UInt64
    }

    /// Limit of hints and of busy peers per segment.
    static let maxEntries = 16
    /// Limit of peers that are passed over. Every holder that only retains the blob may be one.
    private static let maxPassed = 128

    /// The way up through the fetch tree as it was last found, and the versions of the index and of the peers' standing
    /// that it is valid for.
    var path: (nodes: [NodeName], interest: UInt64, troubles: UInt64)?
    /// A peer that is not to be asked for the segment before `until`. It was busy `times` in a row, for the first time
    /// at `since`. The list is in the order of their answers.
    struct Busy: Sendable {
        let peer: NodeName
        let until: Duration
        let times: Int
        let since: Duration
    }
    private var busy: [Busy] = []
    /// Peers that were to fetch the segment and did not. They are passed over. One that answered 404 may only have
    /// been mounting the image.
    private var passed: [(peer: NodeName, until: Duration, wasAbsent: Bool)] = []
    /// Peers that are not asked for chunks that they have. They may still be asked to fetch the segment.
    private var absent: [(peer: NodeName, until: Duration)] = []
    /// Peers that have the segment according to a peer that had to refuse; the latest first.
    private var hints: [(peer: NodeName, until: Duration)] = []

    /// Notes a busy peer. It is not asked before `wish` from now, and longer after each further refusal in a row.
    /// Returns the time since the first of them.
    @discardableResult
    mutating func noteBusy(_ peer: NodeName, wish: Duration, longest: Duration, now: Duration) -> Duration {
        let before = busy.first { $0.peer == peer }
        let times = (before?.times ?? 0) + 1
        var wait = wish
        for _ in 1..<min(times, 16) where wait < longest { wait *= 2 }
        busy.removeAll { $0.peer == peer }
        if busy.count >= Self.maxEntries { busy.removeFirst() }
        busy.append(Busy(peer: peer, until: now + min(wait, longest), times: times, since: before?.since ?? now))
        hints.removeAll { $0.peer == peer }
        return now - (before?.since ?? now)
    }

    mutating func notePassed(_ peer: NodeName, until: Duration, wasAbsent: Bool = false) {
        passed.removeAll { $0.peer == peer }
        if passed.count >= Self.maxPassed { passed.removeFirst() }
        passed.append((peer, until, wasAbsent))
        busy.removeAll { $0.peer == peer }
        path = nil
    }

    /// Gives the segment back to a peer that was passed over for a 404.
    mutating func noteReady(_ peer: NodeName) {
        guard let at = passed.firstIndex(where: { $0.peer == peer && $0.wasAbsent }) else { return }
        passed.remove(at: at)
        path = nil
    }

    mutating func noteAbsent(_ peer: NodeName, until: Duration) {
        busy.removeAll { $0.peer == peer }
        absent.removeAll { $0.peer == peer }
        if absent.count >= Self.maxEntries { absent.removeFirst() }
        absent.append((peer, until))
        hints.removeAll { $0.peer == peer }
    }

    mutating func noteServed(_ peer: NodeName) {
        busy.removeAll { $0.peer == peer }
        absent.removeAll { $0.peer == peer }
    }

    func isPassed(_ peer: NodeName, _ now: Duration) -> Bool { passed.contains { $0.peer == peer && now < $0.until } }

    mutating func noteHint(_ peer: NodeName, until: Duration) {
        hints.removeAll { $0.peer == peer }
        if hints.count >= Self.maxEntries { hints.removeLast() }
        hints.insert((peer, until), at: 0)
    }

    func isBusy(_ peer: NodeName, _ now: Duration) -> Bool {
        busy.contains { $0.peer == peer && now < $0.until }
    }

    /// Whether the peer may be asked for chunks that it has.
    func mayServe(_ peer: NodeName, _ now: Duration) -> Bool {
        !isBusy(peer, now) && !absent.contains { $0.peer == peer && now < $0.until }
    }

    /// The end of a peer's pause, if it has been busy for less than `timeout`.
    func endOfBusy(_ peer: NodeName, timeout: Duration, _ now: Duration) -> Duration? {
        busy.first { $0.peer == peer && now < $0.until && now - $0.since < timeout }?.until
    }

    /// The time when the first of the busy peers is free again.
    func nextFree(_ now: Duration) -> Duration? { busy.map(\.until).filter { $0 > now }.min() }

    func hinted(_ now: Duration) -> [NodeName] { hints.filter { now < $0.until }.map(\.peer) }

    /// The time when the last of these notes expires.
    var end: Duration { (busy.map(\.until) + passed.map(\.until) + (hints + absent).map(\.until)).max() ?? .zero }
}

import ChunkModel

/// The times in which this node did not run, because it was throttled, paused or short of CPU. A value.
///
/// Requests time out meanwhile, which says nothing about their peers. A periodic timer that fires late shows a stall,
/// shorter by up to one period than it was.
struct OwnStalls {
    /// A timer that is less late shows no stall.
    private static let tolerance: Duration = .milliseconds(100)
    private static let maxStalls: Int = 32
    private static let excuseTime: Duration = .seconds(10)

    /// When the timer should fire; nil while none runs.
    private var due: Duration?
    private var stalls: [Range<Duration>] = []
    /// The peers whose latest request was excused, and when.
    private var excused: [NodeName: Duration] = [:]

    mutating func noteTimer(due time: Duration) { due = time }

    mutating func noteTimerEnded(now: Duration) {
        (stalls, due) = (Array(all(now: now).suffix(Self.maxStalls)), nil)
        excused = excused.filter { now - $0.value < Self.excuseTime }
    }

    /// After a stall, a request may end before the timer has fired.
    private func all(now: Duration) -> [Range<Duration>] {
        guard let due, now - due > Self.tolerance else { return stalls }
        return stalls + [due..<now]
    }

    /// Whether stalls took at least a third of this time.
    func wasStalled(since start: Duration, now: Duration) -> Bool {
        let lost: Duration = all(now: now).reduce(.zero) { $0 + max(.zero, $1.upperBound - max(start, $1.lowerBound)) }
        return lost > Self.tolerance && lost * 3 >= now - start
    }

    /// Notes the end of a request, and returns whether it must not count against the peer. One that follows an excused
    /// request counts, so that a node that is always short of CPU still leaves a hung peer.
    mutating func excuse(_ peer: NodeName, since start: Duration, now: Duration) -> Bool {
        guard wasStalled(since: start, now: now) else {
            excused[peer] = nil
            return false
        }
        if let last: Duration = excused[peer] { return start < last }
        excused[peer] = now
        return true
    }
}

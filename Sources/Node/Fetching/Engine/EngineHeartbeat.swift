import ChunkCore

/// Decides when the fetch engine tells the gate that it runs. The engine's own thread sends that, so that the gate treats
/// a stuck engine like a frozen or absent agent. A value: time is an argument.
struct EngineHeartbeat {
    private let deadline: Duration
    private let interval: Duration
    private var last: Duration = .zero
    /// When the engine last ran again after a hang.
    private var resumed: Duration?
    private(set) var next: Duration = .zero

    /// - Parameter deadline: how long the engine tries to fetch a chunk. The gate must notice a hang well before that.
    init(deadline: Duration) {
        self.deadline = deadline
        interval = max(min(.seconds(1), deadline / 5), .milliseconds(50))
    }

    /// The silence that counts as a hang.
    private var limit: Duration { interval * 3 }

    /// A new connection gets a heartbeat at once.
    mutating func restart(at now: Duration) { (last, next) = (now, now) }

    /// The request to send, if one is due.
    mutating func beat(at now: Duration) -> GateProtocol.Request? {
        guard now >= next else { return nil }
        if now - last > limit { resumed = now }
        (last, next) = (now, now + interval)
        return .heartbeat(nextWithinMilliseconds: UInt32(limit / .milliseconds(1)))
    }

    /// Whether a hang has used up part of a deadline that ends now.
    func hasHungRecently(at now: Duration) -> Bool {
        now - last > limit || resumed.map { now - $0 < deadline } == true
    }
}

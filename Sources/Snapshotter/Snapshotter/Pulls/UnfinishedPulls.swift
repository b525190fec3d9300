internal import ChunkCore

/// The pulls for which chunkgate may keep space, although containerd may never ask for their next layer. A value.
///
/// A pull enters with each `Prepare`. It leaves when containerd has found its last layer, when an attempt fails or
/// leaves the layer to containerd, when it is abandoned, and when chunkgate has given it up by itself.
struct UnfinishedPulls {
    struct Key: Equatable, Sendable {
        let caller: ContainerdCaller
        let manifest: Digest
    }

    enum Outcome { case provided, canceled, other }

    /// What to free for an abandoned pull.
    struct Cleanup: Equatable, Sendable {
        let key: Key
        /// A snapshot that was made for it, and that containerd does not know and so would not remove.
        let orphan: String?
        /// False while another pull needs the image's layers.
        let endsPull: Bool
    }

    private struct Pull {
        let key: Key
        /// The layer of its latest `Prepare`.
        let layer: String
        let isLastLayer: Bool
        var attempts: Int
        var idleSince: Duration
        /// Of its latest attempt; nil before that has ended.
        var outcome: Outcome?
        /// Whether the ledger lacked the layer before, and whether containerd has seen it since.
        var isNew: Bool = false
        var isListed: Bool = false
        var isAbandoned: Bool = false
    }

    /// containerd asks for the next layer within milliseconds, unless it waits for another pull.
    static let grace: Duration = .seconds(1)
    /// The time after which a pull without a lease counts as abandoned. A canceled pull is also ended repeatedly for this
    /// long, since chunkd may still be reserving its space.
    static let idleTimeout: Duration = .seconds(30)
    /// chunkgate's own limit for the next layer.
    private static let limit: Duration = .seconds(300)

    private var pulls: [Pull] = []

    var isEmpty: Bool { pulls.isEmpty }

    mutating func notePrepare(_ key: Key, layer: String, isLastLayer: Bool, now: Duration) {
        let attempts = pulls.first { $0.key == key }?.attempts ?? 0
        pulls.removeAll { $0.key == key }
        pulls.append(Pull(key: key, layer: layer, isLastLayer: isLastLayer, attempts: attempts, idleSince: now))
    }

    mutating func beginAttempt(_ key: Key) { update(key) { $0.attempts += 1 } }

    mutating func endAttempt(_ key: Key, layer: String, isNew: Bool, _ outcome: Outcome, now: Duration) {
        update(key) { pull in
            pull.attempts = max(0, pull.attempts - 1)
            pull.idleSince = now
            guard pull.layer == layer else { return }
            pull.outcome = outcome
            pull.isNew = isNew
        }
        dropFinished()
    }

    /// containerd has been shown this snapshot, so it records it, and removes it when that is due.
    mutating func noteListed(_ layer: String) {
        for number in pulls.indices where pulls[number].layer == layer { pulls[number].isListed = true }
        dropFinished()
    }

    /// The pulls whose leases `abandon` needs to know about.
    func idle(at now: Duration) -> [Key] {
        pulls.filter { $0.attempts == 0 && $0.outcome == .provided && now - $0.idleSince >= Self.grace }.map(\.key)
    }

    /// Finds the pulls that containerd has given up.
    /// - Parameter hasLease: whether a pull still has its lease; nil if that is unknown.
    mutating func abandon(at now: Duration, hasLease: (Key) -> Bool?) -> [Cleanup] {
        for (number, pull) in pulls.enumerated() where pull.attempts == 0 && now - pull.idleSince >= Self.grace {
            let isAlive = hasLease(pull.key) ?? (now - pull.idleSince < Self.idleTimeout)
            if pull.outcome == .canceled || pull.outcome == .provided && !isAlive { pulls[number].isAbandoned = true }
        }
        var cleanups: [Cleanup] = []
        for (number, pull) in pulls.enumerated() where pull.isAbandoned {
            let live = pulls.filter { !$0.isAbandoned }
            // Another pull of the layer may be about to show it to containerd, so that decides first.
            if live.contains(where: { $0.layer == pull.layer }), pull.isNew, !pull.isListed { continue }
            cleanups.append(
                Cleanup(
                    key: pull.key, orphan: pull.isNew && !pull.isListed ? pull.layer : nil,
                    endsPull: !live.contains { $0.key.manifest == pull.key.manifest }))
            pulls[number].isNew = false
        }
        pulls.removeAll { pull in
            let idle = now - pull.idleSince
            guard pull.isAbandoned, !pull.isNew else { return pull.attempts == 0 && idle >= Self.limit }
            return pull.outcome != .canceled || idle >= Self.idleTimeout
        }
        return cleanups
    }

    private mutating func update(_ key: Key, _ change: (inout Pull) -> Void) {
        if let number = pulls.firstIndex(where: { $0.key == key }) { change(&pulls[number]) }
    }

    private mutating func dropFinished() {
        let finished = pulls.filter {
            $0.attempts == 0 && ($0.outcome == .other || $0.outcome == .provided && $0.isLastLayer && $0.isListed)
        }
        pulls.removeAll { pull in finished.contains { $0.key == pull.key } }
    }
}

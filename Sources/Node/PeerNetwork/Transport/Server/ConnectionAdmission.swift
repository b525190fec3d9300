import ChunkCore

/// Limits the handshakes of a server, and its connections per node name. Pure value; `now` is any monotonic clock.
///
/// A handshake costs almost a millisecond of processor time before a name is proven. So the addresses of known members
/// have a share of their own, which strangers cannot take, and each address has a limit within its share.
package struct ConnectionAdmission: Sendable {
    /// The handshakes of all members, or of all strangers.
    private struct Share: Sendable {
        var running = 0
        var begun: TokenBucket

        mutating func refusal(_ limits: PeerServerLimits, _ now: Duration) -> PeerRefusalReason? {
            begun.fill(now: now)
            return running >= limits.handshakes ? .tooManyHandshakes : begun.mayTake ? nil : .handshakeRate
        }
    }

    private struct Address: Sendable {
        var isMember: Bool
        var running = 0
        var begun: TokenBucket
    }

    private let limits: PeerServerLimits
    private var members: Share
    private var strangers: Share
    /// Addresses with recent handshakes. Their number is bounded, since the shares limit new handshakes and an address
    /// is forgotten when its bucket is full again.
    private var byAddress: [String: Address] = [:]
    /// Connections by proven name: at most `limits.connections` entries.
    private var byName: [NodeName: Int] = [:]

    /// Idle addresses are removed when there are twice as many addresses as after the last removal, and at least this
    /// many.
    private static let leastLook = 256
    private var nextLook = leastLook

    package init(_ limits: PeerServerLimits) {
        self.limits = limits
        let share = Share(
            begun: TokenBucket(
                rate: Double(limits.handshakesPerSecond), burst: Double(limits.handshakeBurst), now: .zero))
        (members, strangers) = (share, share)
    }

    /// Running handshakes.
    package var handshakes: Int { members.running + strangers.running }

    /// Counts a handshake that begins, or returns the reason why it must not begin.
    package mutating func beginHandshake(_ name: String, isMember: Bool, now: Duration) -> PeerRefusalReason? {
        var address =
            byAddress[name]
            ?? Address(
                isMember: isMember,
                begun: TokenBucket(
                    rate: Double(limits.handshakesPerSecondPerAddress), burst: Double(limits.handshakeBurstPerAddress),
                    now: now))
        // Running handshakes stay in their share, even if the address became a member's meanwhile.
        if address.running == 0 { address.isMember = isMember }
        var share = address.isMember ? members : strangers
        defer { if address.isMember { members = share } else { strangers = share } }
        address.begun.fill(now: now)
        guard address.running < limits.handshakesPerAddress else { return .tooManyHandshakes }
        guard address.begun.mayTake else { return .handshakeRate }
        if let refusal = share.refusal(limits, now) { return refusal }
        address.running += 1
        address.begun.take(1)
        share.running += 1
        share.begun.take(1)
        byAddress[name] = address
        if byAddress.count >= nextLook { forgetIdle(now) }
        return nil
    }

    /// Notes that a handshake has ended, successfully or not.
    package mutating func endHandshake(_ name: String) {
        guard let address = byAddress[name], address.running > 0 else { return }
        byAddress[name]?.running -= 1
        if address.isMember { members.running -= 1 } else { strangers.running -= 1 }
    }

    private mutating func forgetIdle(_ now: Duration) {
        byAddress = byAddress.filter { entry in
            var bucket = entry.value.begun
            bucket.fill(now: now)
            return entry.value.running > 0 || !bucket.isFull
        }
        nextLook = max(Self.leastLook, byAddress.count * 2)
    }

    /// Counts a connection under its name; false when the name has reached its limit.
    package mutating func enter(_ name: NodeName) -> Bool {
        guard byName[name, default: 0] < limits.connectionsPerName else { return false }
        byName[name, default: 0] += 1
        return true
    }

    package mutating func leave(_ name: NodeName) { byName[name] = byName[name].flatMap { $0 > 1 ? $0 - 1 : nil } }
}

import ChunkCore

/// The limits of what a peer's requests may cost this node, and of how many may run at once. Pure value; `now` is any
/// monotonic clock.
///
/// Cost is counted in bytes, because requests differ most in their size. A request for a chunk costs almost nothing,
/// since the chunk itself is subject to the upload limits. A gossip frame without news costs thousands of times as
/// much.
package struct RequestBudget: Sendable {
    package struct Limits: Sendable {
        /// Limits in bytes, per second and per burst. A node that joins a cluster of 10,000 nodes gets 4 MiB of news
        /// per second.
        package var costPerSecond = 8 << 20
        package var costBurst = 32 << 20
        /// The cost of any request, whatever its size. 8,000 small requests per second take a tenth of a core.
        package var costOfRequest = 1024
        /// Limits of complaints. For each complaint a chunk is read and hashed.
        package var complaintsPerSecond = 1
        package var complaintBurst = 16
        /// Limits of requests being answered, per peer and in all. Each takes a task and a connection. The server
        /// accepts 512 connections, so some are left for gossip and pings, however many nodes fetch or mount.
        package var runningPerPeer = 64
        package var running = 448
        package var runningMounts = 128
        /// Limit of remembered peers. The server accepts fewer connections.
        package var peers = 1024

        package init() {}
    }

    private struct Peer: Sendable {
        var cost: TokenBucket
        var complaints: TokenBucket
        var running = 0

        mutating func fill(now: Duration) {
            cost.fill(now: now)
            complaints.fill(now: now)
        }

        var isIdle: Bool { running == 0 && cost.isFull && complaints.isFull }
    }

    private let limits: Limits
    private var peers: [NodeName: Peer] = [:]
    /// Number of running requests other than gossip.
    private var running = 0
    private var runningMounts = 0

    package init(_ limits: Limits) { self.limits = limits }

    package enum Verdict: Equatable, Sendable { case go, tooFast, tooMany }

    /// Counts a request that begins. If the verdict is `.go`, `end` must be called after the request.
    package mutating func begin(_ name: NodeName, _ call: PeerCall.Kind, now: Duration) -> Verdict {
        if peers[name] == nil, peers.count >= limits.peers { forgetIdle(now: now) }
        var peer =
            peers[name]
            ?? Peer(
                cost: TokenBucket(rate: Double(limits.costPerSecond), burst: Double(limits.costBurst), now: now),
                complaints: TokenBucket(
                    rate: Double(limits.complaintsPerSecond), burst: Double(limits.complaintBurst), now: now))
        peer.fill(now: now)
        defer { peers[name] = peer }
        guard peer.cost.mayTake, call != .complaint || peer.complaints.mayTake else { return .tooFast }
        guard peer.running < limits.runningPerPeer, call == .gossip || running < limits.running,
            call != .mount || runningMounts < limits.runningMounts
        else { return .tooMany }
        peer.cost.take(limits.costOfRequest)
        if call == .complaint { peer.complaints.take(1) }
        peer.running += 1
        count(call, 1)
        return .go
    }

    package mutating func end(_ name: NodeName, _ call: PeerCall.Kind) {
        count(call, -1)
        peers[name]?.running -= 1
    }

    /// Charges a peer for costs beyond those of its requests. It may go into debt, and is refused until the debt is
    /// paid.
    package mutating func charge(_ name: NodeName, _ cost: Int) { peers[name]?.cost.take(cost) }

    private mutating func count(_ call: PeerCall.Kind, _ change: Int) {
        if call != .gossip { running += change }
        if call == .mount { runningMounts += change }
    }

    private mutating func forgetIdle(now: Duration) {
        peers = peers.compactMapValues { peer in
            var peer = peer
            peer.fill(now: now)
            return peer.isIdle ? nil : peer
        }
    }
}

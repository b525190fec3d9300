import ChunkCore

/// Decides which nodes are served at once when many ask. The number of uploads is bounded, in total, per node and per
/// segment, and readers come before everything else. A refused node is told which nodes have just been given the
/// segment that it wants.
///
/// A value without clock or I/O; one user at a time.
package struct UploadAdmission: Sendable {
    package struct Limits: Sendable, Equatable {
        /// Uploads at once: 32 × a 64 KiB slice = 2 MiB.
        package var uploads = 32
        /// The part of `uploads` that is reserved for requests that a reader waits for, on any node.
        package var demandReserve = 8
        /// Uploads to one node at once: as many as the window of one reader needs.
        package var perPeer = 12
        /// Uploads of one segment at once: twice the fan-out of the tree, since nodes see the tree differently.
        package var perSegment = 8
        /// Limits for the memory of nodes that were given a segment: the time, the nodes per segment, and the segments.
        package var givenFor = Duration.seconds(5)
        package var givenPerSegment = 16
        package var segments = 256
        /// Nodes named in one refusal.
        package var hints = 4
        /// The time that a refused node is told to wait: about the time of one chunk on a busy link. It is sent as 0,
        /// which stands for the asker's own minimum (`PeerSelector.Limits.minBusy`).
        package var retryAfter = Duration.milliseconds(50)

        package init() {}
    }

    package enum Answer: Equatable, Sendable {
        /// Send the bytes, then call `finish`.
        case serve(ticket: UInt64)
        /// Ask again after `retryAfter`, or ask one of `suppliers`.
        case busy(retryAfter: Duration, suppliers: [NodeName])
    }

    private struct Upload: Sendable {
        let peer: NodeName
        let key: SegmentNotes.Key
        var hasSent = false
    }

    private struct Given: Sendable {
        /// The latest is last.
        var peers: [(peer: NodeName, until: Duration)] = []
        /// The position of the next peer to name, so that each refusal names others.
        var turn = 0
    }

    private let limits: Limits
    private var uploads: [UInt64: Upload] = [:]
    private var byPeer: [NodeName: Int] = [:]
    private var bySegment: [SegmentNotes.Key: Int] = [:]
    private var given: [SegmentNotes.Key: Given] = [:]
    private var nextTicket: UInt64 = 1

    package init(limits: Limits = Limits()) { self.limits = limits }

    /// Uploads under way.
    package var active: Int { uploads.count }

    /// Answers a node that asks for a part of a segment. The part is here, or is being fetched for that node.
    package mutating func ask(
        _ peer: NodeName, _ blob: WireID, segment: UInt64, rank: FetchRank, now: Duration
    ) -> Answer {
        let key = SegmentNotes.Key(blob: blob, segment: segment)
        let room = rank <= .relayed ? limits.uploads : limits.uploads - limits.demandReserve
        guard uploads.count < room, byPeer[peer, default: 0] < limits.perPeer,
            bySegment[key, default: 0] < limits.perSegment
        else { return .busy(retryAfter: limits.retryAfter, suppliers: hints(key, for: peer, now)) }
        let ticket = nextTicket
        nextTicket += 1
        uploads[ticket] = Upload(peer: peer, key: key)
        byPeer[peer, default: 0] += 1
        bySegment[key, default: 0] += 1
        return .serve(ticket: ticket)
    }

    /// Notes that a whole chunk was sent on this upload. Its receiver can now give it to others.
    package mutating func noteSent(_ ticket: UInt64, now: Duration) {
        guard let upload = uploads[ticket], !upload.hasSent else { return }
        uploads[ticket]?.hasSent = true
        if given[upload.key] == nil, given.count >= limits.segments {
            given = given.filter { $0.value.peers.contains { $0.until > now } }
            if given.count >= limits.segments { given = [:] }
        }
        let entry = (upload.peer, now + limits.givenFor)
        given[upload.key, default: Given()].peers.removeAll { $0.peer == upload.peer }
        given[upload.key, default: Given()].peers.append(entry)
        if given[upload.key, default: Given()].peers.count > limits.givenPerSegment {
            given[upload.key]?.peers.removeFirst()
        }
    }

    /// Notes that the upload is over, successful or not.
    package mutating func finish(_ ticket: UInt64) {
        guard let upload = uploads.removeValue(forKey: ticket) else { return }
        Self.decrement(&byPeer, upload.peer)
        Self.decrement(&bySegment, upload.key)
    }

    private static func decrement<Key: Hashable>(_ counts: inout [Key: Int], _ key: Key) {
        let left = counts[key, default: 1] - 1
        counts[key] = left > 0 ? left : nil
    }

    /// A few of the peers that were given the segment, in turn.
    private mutating func hints(_ key: SegmentNotes.Key, for peer: NodeName, _ now: Duration) -> [NodeName] {
        guard var known = given[key] else { return [] }
        known.peers.removeAll { $0.until <= now }
        let others = known.peers.map(\.peer).filter { $0 != peer }
        let count = min(limits.hints, others.count)
        let named = (0..<count).map { others[(known.turn + $0) % others.count] }
        known.turn += count
        given[key] = known
        return named
    }
}

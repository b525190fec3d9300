import ChunkCore
import Gossip

/// The search for one object that travels in a single request, one peer at a time. It takes its candidates from
/// `PeerSelector`, in the same order as a chunk's plan: suppliers, then ancestors in the fetch tree. When it ends, the
/// caller turns to the registry. A value without clock or I/O.
///
/// Metadata is requested before the nodes of a simultaneous start know each other, so several of them fetch it from the
/// registry.
package struct PeerSearch: Sendable {
    package enum Kind: String, Sendable, CaseIterable {
        /// A bootstrap, chunk index or seek table. Nodes with any chunk of the image's first blob have it.
        case part
        /// An image's config, lazy index or access trace.
        case document
        /// A piece of a compressed layer.
        case piece

        /// Whether each object has its own tree, in which parents fetch it for their children.
        package var isRelayed: Bool { self == .piece }
        /// The segment whose tree fetches the object with this number.
        package func segment(of number: Int) -> UInt64 { isRelayed ? UInt64(number) : 0 }
    }

    package enum Round: Sendable {
        /// Before the registry. The search may wait for a peer that is still getting the object.
        case first
        /// After the registry has failed. Any peer that may have the object is asked, and none is waited for.
        case last
    }

    package struct Request: Equatable, Sendable {
        package let peer: NodeName
        /// Whether the peer should fetch the object if it lacks it.
        package let fetch: Bool
        /// How long the peer may wait for the object before it responds.
        package let wait: Duration
        /// Time limit of the whole request.
        package let timeout: Duration
    }

    package enum Step: Equatable, Sendable {
        /// Send the request, and `note` its outcome.
        case ask(Request)
        /// The peer to ask is busy.
        case pause(Duration)
    }

    package enum Outcome: Equatable, Sendable {
        /// The peer sent the object, lacks it or refused. It is not asked again.
        case answered
        /// Like `answered`, if nothing came.
        case lacking
        case busy(retryAfter: Duration)
        /// The request failed or timed out.
        case failed
    }

    /// Time limit of a search for a document. The registry can serve the pull as well.
    package static let documentTime: Duration = .seconds(3)
    /// Limit of one request for a piece, and the time after which a peer that failed is asked for it again.
    private static let pieceTime: Duration = .seconds(10)
    private static let pieceRest: Duration = .milliseconds(300)
    /// Nodes that the root of a piece's tree asks before the origin. Any may have begun before it knew of the root.
    private static let childrenAsked: Int = 8
    /// For so long, a search for a piece asks a supplier again that was busy or has failed, before it gives up.
    private static let supplierTimeout: Duration = .seconds(3)
    private static let pause: Duration = .milliseconds(200)
    /// Stale suppliers of a document do not count toward `maxPeers`, up to this number. After many nodes have removed an image,
    /// their records remain for a few seconds, and hide the few that still have its layers.
    private static let maxStaleSuppliers: Int = 64
    package static let forever: Duration = .seconds(1 << 30)

    private let kind: Kind
    private let round: Round
    private let item: PeerSelector.Item
    private let time: Duration
    private var timeLeft: Duration
    /// The peers that were asked, and the time from which each may be asked again.
    private var resting: [NodeName: Duration] = [:]
    private var childrenLeft: Int
    /// The peers that lacked a document although their records list it, and whether that of the last peer does.
    private var staleSuppliers: Int = 0
    private var isSupplier: Bool = false
    private var began: Duration = .zero

    /// Searches for object `number` of the `count` that the content index tracks as the chunks of `id`.
    /// - Parameter segment: the tree that fetches it, if that is not the usual one of its kind.
    package init(
        _ kind: Kind, _ round: Round, number: Int = 0, of count: Int = 1, in id: WireID, bytes: Int = 0,
        within time: Duration? = nil, segment: UInt64? = nil
    ) {
        (self.kind, self.round, self.time) = (kind, round, time ?? Self.forever)
        timeLeft = self.time
        let tree: UInt64 = segment ?? kind.segment(of: number)
        item = .init(blob: id, segment: tree, chunk: number, chunkCount: count, bytes: bytes)
        childrenLeft = kind == .piece && round == .first ? Self.childrenAsked : 0
    }

    /// How long one request waits for a peer that is getting the object. A live node responds by then.
    private var wait: Duration { kind.isRelayed ? .seconds(2) : .milliseconds(1500) }

    private var maxPeers: Int {
        switch kind {
        case .part: round == .first ? 2 : 8
        case .document: 4
        case .piece: .max
        }
    }

    /// The next step; nil when no peer or no time is left.
    package mutating func next(
        _ selector: PeerSelector, _ index: ContentIndex, now: Duration, avoiding avoided: Set<NodeName> = []
    ) -> Step? {
        guard timeLeft > .zero, resting.count - min(staleSuppliers, Self.maxStaleSuppliers) < maxPeers,
            let (peer, role) = kind == .part
                ? chooseForPart(selector, index, now) : choose(selector, index, now, avoided)
        else { return nil }
        guard resting[peer] ?? .zero <= now else {
            timeLeft -= Self.pause
            return .pause(Self.pause)
        }
        began = now
        let record: ContentRecord? = index.record(of: peer, about: item.blob)
        isSupplier = record?.probability(ofChunk: item.chunk, of: item.chunkCount) ?? 0 >= selector.limits.certain
        // A silent supplier of a document leaves time for the next one.
        let share: Duration = wait * selector.slowdown(of: peer, now: now)
        let limit: Duration =
            kind == .piece ? Self.pieceTime : kind == .document && role == .supplier ? share : timeLeft
        return .ask(
            Request(
                peer: peer, fetch: role == .parent && kind.isRelayed, wait: role == .supplier ? .zero : wait,
                timeout: min(limit, timeLeft)))
    }

    package mutating func note(_ outcome: Outcome, of request: Request, now: Duration) {
        timeLeft -= now - began
        resting[request.peer] = Self.forever
        let isChild: Bool = request.wait > .zero && !request.fetch
        if isChild { childrenLeft -= 1 }
        switch outcome {
        case .lacking where kind == .document && isSupplier: staleSuppliers += 1
        case .failed where kind == .piece: resting[request.peer] = now + Self.pieceRest
        case .busy(let retryAfter) where kind.isRelayed:
            // A peer that waited before it responded is fetching the object. Any other has too many requests.
            let hasWaited: Bool = now - began >= wait / 2
            if isChild, hasWaited { childrenLeft += 1 }
            resting[request.peer] = hasWaited ? .zero : now + min(max(retryAfter, Self.pause), .seconds(2))
        default: break
        }
    }

    private enum Role { case supplier, parent, child }

    private func choose(
        _ selector: PeerSelector, _ index: ContentIndex, _ now: Duration, _ avoided: Set<NodeName>
    ) -> (NodeName, Role)? {
        func isLeft(_ peer: NodeName) -> Bool {
            peer != selector.own && resting[peer] != Self.forever && !avoided.contains(peer)
        }
        func isOpen(_ peer: NodeName) -> Bool { isLeft(peer) && selector.isUsable(peer, now: now) }
        func isFree(_ peer: NodeName) -> Bool { isOpen(peer) && resting[peer] ?? .zero <= now }
        let least: Double = kind.isRelayed ? selector.limits.certain : 0
        func supplier(where isAllowed: (NodeName) -> Bool) -> NodeName? {
            selector.suppliers(of: item, index, now, where: isAllowed).first { $0.probability >= least }?.node
        }
        if let supplier = supplier(where: isFree) { return (supplier, .supplier) }
        if round == .first, let parent = selector.ancestors(of: item, index, now, where: isOpen).first {
            return (parent, .parent)
        }
        if childrenLeft > 0, let child = index.rendezvous(item.blob, segment: item.segment, where: isFree).first {
            return (child, .child)
        }
        if kind == .piece, round == .first, time - timeLeft < Self.supplierTimeout {
            return supplier(where: isOpen).map { ($0, .supplier) }
        }
        guard round == .last || kind == .document else { return nil }
        // Records lag, so any interested node may have the object. The order differs between searches.
        let anyone: UInt64 = selector.ownHash ^ UInt64(truncatingIfNeeded: now.components.attoseconds)
        if let peer = index.rendezvous(item.blob, segment: anyone, where: isOpen).first { return (peer, .supplier) }
        // A peer in backoff is better than a failed pull.
        guard round == .last, kind.isRelayed else { return nil }
        return index.rendezvous(item.blob, segment: anyone) { isLeft($0) && !selector.isQuarantined($0, now: now) }
            .first.map { ($0, .supplier) }
    }

    /// Records do not list parts. Ancestors are waited for only if no node is known to have mounted the image.
    private func chooseForPart(_ selector: PeerSelector, _ index: ContentIndex, _ now: Duration) -> (NodeName, Role)? {
        let suppliers: [NodeName] = index.mounted(item.blob, for: selector.own, limit: maxPeers)
        var mounted: [NodeName] = suppliers.filter { selector.isUsable($0, now: now) }
        // A peer in backoff is better than a failed mount.
        if round == .last {
            mounted += suppliers.filter { !mounted.contains($0) && !selector.isQuarantined($0, now: now) }
        }
        let climbs: Bool = mounted.isEmpty && round == .first
        let peers: [NodeName] = climbs ? selector.ancestors(of: item, index, now) : mounted
        return peers.first { resting[$0] == nil }.map { ($0, climbs ? .parent : .supplier) }
    }
}

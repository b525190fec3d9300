import ChunkCore
import FetchScheduling
import Gossip
import PeerNetwork

/// The messages between trackers and the nodes that ask them.
extension ClusterState {
    /// Bytes of names in one answer: the limit of a message without its other fields.
    private static let answerBytes = 56 << 10

    /// Answers as a tracker of blobs. Also returns calls to the other trackers, so that all give the same answers.
    mutating func answer(
        _ seek: MountMessage.Seek, for peer: NodeName, now: Duration
    ) -> ([MountMessage.Named], [Announcements.Call]) {
        var room = Self.answerBytes
        var named: [MountMessage.Named] = []
        for (place, blob) in seek.blobs.enumerated() {
            let found = index.named(
                blob, for: peer, limit: min(seek.limit, MountMessage.maxNodes),
                // The rest of the room is for the other blobs.
                bytes: room / (seek.blobs.count - place), toTracker: seek.isTracker)
            guard found.count > 0 else { continue }
            let answer = MountMessage.Named(
                blob: blob, count: found.count, nodes: found.nodes.map(\.node),
                records: found.nodes.flatMap(\.record.payload))
            room -= answer.nodes.count * 8 + answer.records.count
            named.append(answer)
        }
        return (named, seek.isTracker ? [] : announcements.exchange(seek.blobs, index, now: now))
    }

    // MARK: - Direct queries

    /// Limit of interested nodes, and of newcomers, that one lookup asks for their own records.
    static let directCount: Int = 3
    /// Time in which a newcomer may not have announced its stored content yet.
    private static let newcomerTime: Duration = .seconds(15)

    func recentNewcomers(now: Duration) -> [Newcomer] { newcomers.filter { now - $0.since < Self.newcomerTime } }

    /// The blobs that no node is known to have in full, and the nodes that may have more of them than they have
    /// announced.
    func unconfirmed(_ blobs: [WireID], now: Duration) -> (blobs: [WireID], nodes: [NodeName]) {
        let own: NodeName = selector.own
        let open: [WireID] = blobs.filter {
            index.record(of: own, about: $0)?.fraction != 1 && index.largestFraction(of: $0, besides: own) != 1
        }
        guard !open.isEmpty else { return ([], []) }
        var nodes: [NodeName] = []
        func isAsked(_ name: NodeName) -> Bool {
            name != own && !nodes.contains(name) && index.isLive(name) && selector.isUsable(name, now: now)
        }
        for blob in open where nodes.count < Self.directCount {
            // The order differs between nodes, so that a rollout does not ask the same three.
            let found: [NodeName] = index.rendezvous(
                blob, segment: Rendezvous.hash(of: own), limit: Self.directCount - nodes.count, where: isAsked)
            nodes += found
        }
        return (open, nodes + recentNewcomers(now: now).map(\.name).filter(isAsked))
    }

    /// The answer to a direct query.
    func ownRecords(of blobs: [WireID]) -> [MountMessage.Named] {
        blobs.compactMap { blob in
            guard let record = index.record(of: selector.own, about: blob), record.state != .gone else { return nil }
            return MountMessage.Named(
                blob: blob, count: 1, nodes: [Rendezvous.hash(of: selector.own)], records: record.payload)
        }
    }

    // MARK: - Answers

    /// Takes a tracker's answer. Returns the blobs for which it named a node.
    mutating func learn(_ message: MountMessage, about sought: Set<WireID>, now: Duration) -> Set<WireID> {
        var found: [WireID: [ContentIndex.Named]] = [:]
        for named in message.named where sought.contains(named.blob) {
            let records = ContentRecord.list(named.records, limit: named.nodes.count)
            found[named.blob] = zip(named.nodes, records).map { ContentIndex.Named(node: $0, record: $1) }
        }
        for (blob, nodes) in found { index.hear(blob, nodes, now: now) }
        return Set(found.filter { !$0.value.isEmpty }.keys)
    }
}

extension MountMessage {
    /// A call to a tracker, as a node sends it.
    init(_ call: Announcements.Call, by own: NodeRecord) {
        self.init(items: [.record(own)])
        items += call.items.compactMap { item in
            let isGone = item.record.state == .gone
            return ContentItem(
                node: own.name, blob: item.blob, version: ContentVersion(boot: own.boot, counter: item.version),
                isGone: isGone, payload: isGone ? [] : item.record.payload
            ).map { .content($0) }
        }
        if !call.sought.isEmpty { seek = Seek(blobs: call.sought, limit: call.limit, isTracker: call.isTracker) }
    }
}

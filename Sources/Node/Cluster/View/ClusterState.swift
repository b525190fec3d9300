import ChunkCore
import FetchScheduling
import Gossip

/// What this node knows about its peers: the state machines that feed each other. A value.
struct ClusterState {
    struct Newcomer {
        let name: NodeName
        let since: Duration
        /// Whether a lookup has already waited for it to restore its stored images.
        var wasAwaited: Bool = false
    }

    var membership: Membership
    var index = ContentIndex()
    /// Decides what this node tells trackers about its content, and when it asks them.
    var announcements: Announcements
    var selector: PeerSelector
    /// The last few nodes that have joined, restarted or become reachable again, the latest first.
    private(set) var newcomers: [Newcomer] = []

    init(membership: Membership, selector: PeerSelector) {
        self.membership = membership
        self.selector = selector
        announcements = Announcements(own: selector.own, seed: membership.own.incarnation)
    }

    /// Starts over under another name. Only this node's own content is kept.
    mutating func rename(to name: NodeName, seed: UInt64, now: Duration) {
        let old: NodeRecord = membership.own
        guard
            let record = NodeRecord(
                name: name, boot: old.boot, incarnation: old.incarnation, address: old.address, zone: old.zone,
                version: old.version, commit: old.commit, retainBytes: old.retainBytes)
        else { preconditionFailure("a valid record has become invalid") }
        let content: [(blob: WireID, record: ContentRecord)] = index.records(of: old.name)
        membership = Membership(configuration: membership.configuration, own: record, seed: seed, now: now)
        (selector, index, announcements.own) = (PeerSelector(own: name), ContentIndex(), name)
        index.setMember(name, zone: old.zone, now: now)
        for (blob, record) in content { _ = index.apply(name, blob, version: 0, record, now: now) }
    }

    /// Passes an event to the membership, and its changes to the index. Returns the directives that are left for the
    /// shell.
    mutating func take(_ event: Membership.Event, now: Duration) -> [Membership.Directive] {
        // Announcements to this tracker arrive as frames with content items.
        if case .received(let frame, let teller) = event { note(frame.items, from: teller, now) }
        return membership.handle(event, now: now).filter { directive in
            switch directive {
            case .changed(let member):
                if member.record.name != selector.own { noteMember(member, now) }
            case .forgotten(let name):
                index.remove(name)
                selector.noteGone(name)
                return false
            case .send, .sign, .conflict, .nameConflict, .departed: break
            }
            return true
        }
    }

    mutating func noteAwaited(_ name: NodeName) {
        if let index = newcomers.firstIndex(where: { $0.name == name }) { newcomers[index].wasAwaited = true }
    }

    private mutating func noteMember(_ member: Member, _ now: Duration) {
        let record = member.record
        if member.state == .alive {
            newcomers =
                [Newcomer(name: record.name, since: now)]
                + newcomers.filter { $0.name != record.name }.prefix(Self.directCount - 1)
        }
        switch member.state {
        case .alive, .suspect: index.setMember(record.name, zone: record.zone, boot: record.boot, now: now)
        case .dead, .left:
            index.forget(record.name, now: now)
            selector.noteGone(record.name)
        }
        // A peer that has left or restarted is expected back with its content.
        var content: [(blob: WireID, record: ContentRecord)] = index.takeRecords(beforeRestartOf: record.name)
        if !index.isLive(record.name) { content += index.records(of: record.name) }
        if !content.isEmpty { selector.noteDeparted(record.name, with: content, now: now) }
    }

    /// Takes the records of a node about its own content. Its records about the content of others are ignored.
    private mutating func note(_ items: [GossipItem], from teller: NodeName, _ now: Duration) {
        guard teller != selector.own else { return }
        for case .content(let item) in items where item.node == teller {
            // Malformed records and records above the limits are left out. Nothing is lost, since records are only
            // advice.
            _ = index.apply(
                teller, item.blob, boot: item.version.boot, version: item.version.counter,
                payload: item.isGone ? [ContentRecord.State.gone.rawValue] : item.payload, now: now)
        }
    }

    /// Number of entries that found no room since the start, by table.
    var refusedCounts: [String: Int] {
        [
            "members": membership.statistics.refusedFull, "content": index.refusedCount,
            "own": announcements.refusedCount,
        ]
    }

    // MARK: - Our own content

    /// Notes the new state of a blob on this node, in the index and for the blob's trackers.
    mutating func noteOwn(
        _ blob: WireID, _ record: ContentRecord, isRemembered: Bool = false, seeksPeers: Bool = true, now: Duration
    ) {
        guard
            let version = announcements.set(blob, record, isRemembered: isRemembered, seeksPeers: seeksPeers, now: now)
        else { return }
        guard record.state != .gone else { return index.forget(blob, of: selector.own) }
        _ = index.apply(selector.own, blob, version: version, record, now: now)
        // Peers are needed only for missing chunks.
        if record.state == .complete { index.forgetHeard(blob) }
    }
}

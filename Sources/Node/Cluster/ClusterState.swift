import Catalogue
import ChunkModel
import ChunkResolution
import Gossip
import Integrity

/// All state about peers, which one lock protects: the state machines, and the data that they share.
struct ClusterState {
    var membership: Membership
    var index = ContentIndex()
    /// Decides what this node tells trackers about its content, and when it asks them.
    var announcements: Announcements
    var selector: PeerSelector
    var desk = UploadDesk()
    var swarms: [BlobKey: Swarm] = [:]
    /// The blobs by their names on the wire. Images with the same blob and policy share one name.
    var byID: [WireID: BlobKey] = [:]
    var waiting = Waiting()
    /// Images that are shared, or are about to be, by manifest.
    var images: [Digest: SharedImage] = [:]
    /// Ordinary images that went through the mirror, or whose layers are pulled whole, by their names on the wire.
    var wholes: [WireID: WholeImage] = [:]
    /// The metadata of images that is shared, by manifest.
    var metadata: [Digest: SharedMetadata] = [:]
    /// Nodes that gave wrong pieces of an image's layers, and the time until which they are not asked for any of them.
    var wrongPieces: [(peer: NodeName, image: WireID, until: Duration)] = []
    /// Bytes given to each peer since the start.
    var given: [NodeName: UInt64] = [:]
    var isLeaving = false

    init(membership: Membership, selector: PeerSelector) {
        self.membership = membership
        self.selector = selector
        announcements = Announcements(own: selector.own, seed: membership.own.incarnation)
    }

    /// Passes an event to the membership, and its changes to the index. Returns the directives that are left for the
    /// shell.
    mutating func take(_ event: Membership.Event, now: Duration) -> [Membership.Directive] {
        // Nodes of version 1 gossip their content.
        if case .received(let frame, let teller) = event { note(frame.items, from: teller, now) }
        return membership.handle(event, now: now).filter { directive in
            switch directive {
            case .changed(let member):
                if member.record.name != selector.own { noteMember(member, now) }
                return true
            case .forgotten(let name):
                index.remove(name)
                selector.noteGone(name)
            case .send, .sign, .conflict, .departed: return true
            }
            return false
        }
    }

    private mutating func noteMember(_ member: Member, _ now: Duration) {
        let record = member.record
        switch member.state {
        case .alive, .suspect: index.setMember(record.name, zone: record.zone, boot: record.boot, now: now)
        case .dead, .left:
            index.forget(record.name, now: now)
            selector.noteGone(record.name)
        }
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
    mutating func noteOwn(_ blob: WireID, _ record: ContentRecord, isRemembered: Bool = false, now: Duration) {
        guard let version = announcements.set(blob, record, isRemembered: isRemembered, now: now) else { return }
        _ = index.apply(selector.own, blob, version: version, record, now: now)
        // Peers are needed only for missing chunks.
        if record.state == .complete || record.state == .gone { index.forgetHeard(blob) }
    }

    /// Announces the chunks of a blob that are here now.
    mutating func publish(_ key: BlobKey, now: Duration) {
        guard let swarm = swarms[key] else { return }
        swarms[key]?.announced = swarm.residentCount
        for (id, _) in swarm.ids { noteOwn(id, swarm.record, now: now) }
    }

    /// Shares a blob under the id that one of its images has for it.
    mutating func share(_ blob: BlobKey, as id: WireID, key: ManifestKey?, layout: BlobLayout) {
        swarms[blob, default: Swarm(id: id, key: key, layout: layout)].add(id, key: key)
        byID[id] = blob
    }

    /// Ends the sharing of a blob under one id.
    mutating func withdraw(_ id: WireID, now: Duration) {
        if let blob = byID.removeValue(forKey: id) { swarms[blob] = swarms[blob]?.without(id) }
        noteOwn(id, ContentRecord(.gone), now: now)
    }

    /// The calls that a mount makes to trackers. They tell which chunks of the blobs are here now.
    mutating func ask(_ ids: [WireID], turn: Int, now: Duration) -> [Announcements.Call] {
        for key in ids.compactMap({ byID[$0] }) { publish(key, now: now) }
        return announcements.ask(ids, turn: turn, index, now: now)
    }

    /// Notes the changes since the last announcement, and returns the calls to trackers that are due.
    mutating func announce(now: Duration) -> [Announcements.Call] {
        let news = swarms.filter { $0.value.isNews }.keys.sorted { ($0.blob, $0.index) < ($1.blob, $1.index) }
        for key in news { publish(key, now: now) }
        publishWholes(now: now)
        return announcements.turn(index, now: now) { [swarms, byID, wholes] blob in
            byID[blob].flatMap { swarms[$0] }?.isFetching(now) ?? wholes[blob]?.isFetching(now) ?? false
        }
    }
}

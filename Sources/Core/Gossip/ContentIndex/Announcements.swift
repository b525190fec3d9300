import ChunkCore

/// Decides what this node tells trackers about its own content, what it asks them, and when
/// (docs/internals/formats/cluster.md, "Announcements and lookups"). The shell makes the calls and reports how they
/// ended.
///
/// Value type. Use it from one thread at a time.
package struct Announcements: Sendable {
    /// Limits and times.
    package struct Limits: Sendable, Equatable {
        /// Maximum number of blobs that are announced; the oldest are left out. 16,384 × about 150 bytes = 2.4 MB.
        package var items = 16_384
        /// Maximum number of calls that start in one turn, each to another node: 16 per second with a turn every half
        /// second. Each call may need a handshake, which takes about one millisecond of CPU time at both ends.
        package var callsPerTurn = 8
        /// Maximum number of blobs per call: 256 × at most 145 bytes are 37 KiB of the 64 KiB of a message.
        package var itemsPerCall = 256
        /// Maximum number of names that are compared in one turn to find trackers. This takes about one millisecond.
        package var namesPerTurn = 500_000
        /// Maximum number of records per second that a tracker gets when all nodes change something at once.
        package var announcedPerSecond = 100.0
        /// Maximum number of records per second that a tracker gets when all nodes notice that it replaced another
        /// tracker.
        package var replacedPerSecond = 50.0
        /// Time after which everything is announced again (± 20 %), in case a tracker has lost it. See `stretch`.
        package var renewal = Duration.seconds(2 * 3600)
        /// Time after which a failed call is made again.
        package var retry = Duration.seconds(5)
        /// Time between two questions to trackers about a blob that is being fetched.
        package var refresh = Duration.seconds(15)
        /// Minimum time between two questions of one tracker to the other trackers about a blob.
        package var exchange = Duration.milliseconds(200)
        /// Up to this number of nodes, a mount asks all trackers at once. In a larger cluster it asks one tracker at a
        /// time.
        package var crowd = 100
        /// Maximum number of nodes that a tracker names for a blob that is being mounted, and for any other blob.
        package var named = 4_096
        package var namedLater = 256

        package init() {}
    }

    /// The record that is announced for one blob.
    package struct Item: Equatable, Sendable {
        package let blob: WireID
        /// The node's own count of its records. The highest version is valid.
        package let version: UInt32
        package let record: ContentRecord
    }

    /// One request to a tracker.
    package struct Call: Equatable, Sendable {
        package let tracker: NodeName
        let mark: UInt64
        package fileprivate(set) var items: [Item] = []
        /// The blobs for which the tracker is asked to name nodes.
        package fileprivate(set) var sought: [WireID] = []
        /// Maximum number of names per blob.
        package fileprivate(set) var limit: Int
        /// Whether this node asks as a tracker. It then has use only for records that came from the nodes themselves.
        package fileprivate(set) var isTracker = false
    }

    private struct Own {
        var record: ContentRecord
        var version: UInt32
        /// Whether the record is from an earlier process. Such a record is announced after all others.
        var isRemembered: Bool
        /// The marks of the trackers to which this version was sent.
        var sentTo: [UInt64] = []
        /// The time when the record must be announced next, or its trackers checked.
        var due: Duration
        /// Whether trackers are asked for other nodes while the record is not complete.
        var seeksPeers: Bool
        /// The time when it was last sent to all trackers, and the time until it is sent again, before `stretch`.
        var renewal: (last: Duration, interval: Duration)
        /// The time when a tracker was last asked.
        var asked: Duration

        /// Records of higher priority are announced first, and lower ones are dropped first when there are too
        /// many.
        var rank: (Int, UInt32) { (isRemembered ? 0 : 1, version) }
    }

    /// It may change only before anything was announced.
    package var own: NodeName
    private let limits: Limits
    private var random: SplitMix64
    private var items: [WireID: Own] = [:]
    /// The version of the newest record.
    package private(set) var version: UInt32 = 0
    /// Number of nodes in the cluster when it was last counted.
    private var nodes = 1
    /// The time when the other trackers were last asked, by blob.
    private var exchanged: [WireID: Duration] = [:]
    /// Number of blobs that are not announced because there are too many.
    package private(set) var refusedCount = 0

    package init(own: NodeName, seed: UInt64, limits: Limits = Limits()) {
        self.own = own
        self.limits = limits
        random = SplitMix64(seed: seed)
    }

    package var count: Int { items.count }

    /// The factor by which renewals are rarer. In a large cluster each record costs three connections, so a node renews
    /// no more records per hour than one with 250 does, up to 4,000.
    package static func stretch(nodes: Int, records: Int = .max) -> Double {
        min(16, max(1, Double(min(nodes, records)) / 250))
    }

    // MARK: - Own content

    /// Notes how much of a blob this node has now. Returns the version of the record, or nil when nothing has changed.
    /// `isRemembered`: the blob is left from an earlier process, and no image in use needs it. `seeksPeers`: this node
    /// may need the rest of it.
    package mutating func set(
        _ blob: WireID, _ record: ContentRecord, isRemembered: Bool = false, seeksPeers: Bool = true, now: Duration
    ) -> UInt32? {
        let known = items[blob]
        guard known?.record != record, known != nil || record.state != .gone else { return nil }
        if known == nil, items.count >= limits.items { dropOldest() }
        version += 1
        // A record that is still waiting to be announced keeps its place in time.
        let due = now + spread(limits.announcedPerSecond) * Double.random(in: 0..<1, using: &random)
        items[blob] = Own(
            record: record, version: version, isRemembered: isRemembered && known?.isRemembered != false,
            due: min(due, known.map { $0.sentTo.isEmpty ? $0.due : due } ?? due), seeksPeers: seeksPeers,
            renewal: (now, renewal()), asked: known?.asked ?? now - limits.refresh)
        return version
    }

    /// The time over which the cluster spreads an action of all nodes, so that each tracker gets `perSecond` calls per
    /// second.
    private func spread(_ perSecond: Double) -> Duration { .seconds(Double(nodes) / perSecond) }

    private mutating func renewal() -> Duration { limits.renewal * Double.random(in: 0.8..<1.2, using: &random) }

    private mutating func dropOldest() {
        let oldest = items.sorted { $0.value.rank < $1.value.rank }.prefix(max(1, limits.items / 16))
        for (blob, _) in oldest { items[blob] = nil }
        refusedCount += oldest.count
    }

    // MARK: - Announcing

    /// Returns the calls that are due. `isFetching` tells whether this node is fetching chunks of a blob now. Call it
    /// about twice per second.
    package mutating func turn(
        _ index: ContentIndex, now: Duration, isFetching: (WireID) -> Bool = { _ in false }
    ) -> [Call] {
        nodes = max(1, index.liveCount)
        exchanged = exchanged.filter { now - $0.value < limits.exchange }
        var due = items.filter { blob, item in
            item.due <= now || (now - item.asked >= limits.refresh && isFetching(blob))
        }.map { (blob: $0.key, rank: $0.value.rank) }
        due.sort { $0.rank > $1.rank }
        var calls: [Call] = []
        for (blob, _) in due.prefix(max(16, limits.namesPerTurn / nodes)) {
            announce(blob, index, isFetching: isFetching(blob), &calls, now)
        }
        return calls
    }

    private mutating func announce(
        _ blob: WireID, _ index: ContentIndex, isFetching: Bool, _ calls: inout [Call], _ now: Duration
    ) {
        guard var item = items[blob] else { return }
        if item.renewal.last + item.renewal.interval * Self.stretch(nodes: nodes, records: items.count) <= now {
            (item.sentTo, item.renewal) = ([], (now, renewal()))
        }
        let trackers = index.trackers(of: blob, without: own, forAnnouncement: true)
        item.sentTo = item.sentTo.filter { mark in trackers.contains { $0.mark == mark } }
        let isWanted =
            isFetching || item.seeksPeers && (item.record.state == .registered || item.record.state == .partial)
        var isPostponed = false
        func add(_ tracker: ContentIndex.Tracker) -> Bool {
            let at: Int
            if let found = calls.firstIndex(where: { $0.mark == tracker.mark }) {
                guard calls[found].items.count < limits.itemsPerCall else { return false }
                at = found
            } else {
                guard calls.count < limits.callsPerTurn else { return false }
                calls.append(Call(tracker: tracker.name, mark: tracker.mark, limit: limits.namedLater))
                at = calls.count - 1
            }
            calls[at].items.append(Item(blob: blob, version: item.version, record: item.record))
            if isWanted { calls[at].sought.append(blob) }
            return true
        }
        for tracker in trackers where !item.sentTo.contains(tracker.mark) {
            if add(tracker) {
                item.sentTo.append(tracker.mark)
                if isWanted { item.asked = now }
            } else {
                isPostponed = true
            }
        }
        if isFetching, now - item.asked >= limits.refresh, !trackers.isEmpty {
            // The question goes to one of the trackers that are asked at a mount. They come first in the list.
            let at = Int(random.next() % UInt64(min(trackers.count, Rendezvous.trackerCount)))
            if add(trackers[at]) { item.asked = now }
        }
        if isPostponed {
            item.due = now
        } else if item.record.state == .gone {
            items[blob] = nil
            return
        } else {
            // If there is no other node to tell, one may join at any moment.
            let check = trackers.isEmpty ? .seconds(1) : max(.seconds(2), spread(limits.replacedPerSecond))
            item.due = now + check * Double.random(in: 0.5..<1.5, using: &random)
        }
        items[blob] = item
    }

    /// Whether each record up to this version has been announced to a tracker, or has been replaced by a newer one.
    package func hasAnnounced(upTo version: UInt32) -> Bool {
        items.values.allSatisfy { $0.version > version || !$0.sentTo.isEmpty || $0.record.state == .gone }
    }

    /// Notes the end of a call. Records that did not arrive are announced again.
    package mutating func ended(_ call: Call, isGood: Bool, now: Duration) {
        guard !isGood else { return }
        for sent in call.items {
            guard var item = items[sent.blob], item.version == sent.version else { continue }
            item.sentTo.removeAll { $0 == call.mark }
            item.due = min(item.due, now + limits.retry * Double.random(in: 0.5..<1.5, using: &random))
            items[sent.blob] = item
        }
    }

    // MARK: - Mounting

    /// Number of trackers that a mount asks one after the other until it gets the name of a node. In a small cluster it
    /// asks all at once.
    package func turns(_ index: ContentIndex) -> Int { index.liveCount > limits.crowd ? Rendezvous.trackerCount : 1 }

    /// Returns the calls of a mount. They tell trackers about these blobs and ask for the other interested nodes. In a
    /// large cluster one tracker is asked about each blob: the one `turn` places after this node's first. In a small
    /// cluster all trackers are asked.
    package mutating func ask(_ blobs: [WireID], turn: Int, _ index: ContentIndex, now: Duration) -> [Call] {
        nodes = max(1, index.liveCount)
        var calls: [Call] = []
        for blob in blobs.prefix(limits.itemsPerCall) {
            let trackers = index.trackers(of: blob, without: own, forAnnouncement: false)
            guard !trackers.isEmpty else { continue }
            let first = Int(Rendezvous.score(Rendezvous.hash(of: own), Rendezvous.trackerKey(blob)) >> 32)
            let asked = nodes <= limits.crowd ? trackers : [trackers[(first + turn) % trackers.count]]
            for tracker in asked {
                let at = calls.firstIndex { $0.mark == tracker.mark } ?? calls.count
                if at == calls.count {
                    calls.append(Call(tracker: tracker.name, mark: tracker.mark, limit: limits.named))
                }
                calls[at].sought.append(blob)
                guard let item = items[blob] else { continue }
                calls[at].items.append(Item(blob: blob, version: item.version, record: item.record))
                if !item.sentTo.contains(tracker.mark) { items[blob]?.sentTo.append(tracker.mark) }
                items[blob]?.asked = now
            }
        }
        return calls
    }

    /// Returns the questions of this node, as a tracker, to the other trackers after it was asked about these blobs. So
    /// all trackers name the same nodes.
    package mutating func exchange(_ blobs: [WireID], _ index: ContentIndex, now: Duration) -> [Call] {
        // In a small cluster every mount is announced to all trackers at once.
        guard index.liveCount > limits.crowd else { return [] }
        var calls: [Call] = []
        for blob in blobs.prefix(limits.itemsPerCall) {
            if let last = exchanged[blob], now - last < limits.exchange { continue }
            guard index.trackers(of: blob).contains(own) else { continue }
            exchanged[blob] = now
            for tracker in index.trackers(of: blob, without: own, forAnnouncement: false) {
                let at = calls.firstIndex { $0.mark == tracker.mark } ?? calls.count
                if at == calls.count {
                    calls.append(
                        Call(tracker: tracker.name, mark: tracker.mark, limit: limits.named, isTracker: true))
                }
                calls[at].sought.append(blob)
            }
        }
        return calls
    }
}

import ChunkCore

/// The trackers of a blob, and their answers.
extension ContentIndex {
    /// A node with its record of a blob, as trackers name it.
    package struct Named: Equatable, Sendable {
        /// The hash of its name.
        package let node: UInt64
        package let record: ContentRecord

        package init(node: UInt64, record: ContentRecord) {
            self.node = node
            self.record = record
        }
    }

    /// A node that other nodes tell about their content of a blob.
    struct Tracker: Equatable, Sendable {
        let name: NodeName
        /// A mark that changes when the node restarts, since it has then forgotten what it had received.
        let mark: UInt64
    }

    /// In a cluster of up to this many nodes, every node receives every record. It costs little, and `chunkctl` can show
    /// all of it on every node.
    static let smallCluster = 16

    /// The nodes to ask for others that are interested in a blob: the best of all live nodes, best first.
    package func trackers(of blob: WireID) -> [NodeName] { best(Rendezvous.trackerCount, for: blob).map(\.name) }

    /// The trackers of a blob except `own`, best first. `forAnnouncement`: its recipients, which may be more than the
    /// nodes to ask.
    func trackers(of blob: WireID, without own: NodeName, forAnnouncement: Bool) -> [Tracker] {
        let count = forAnnouncement && liveCount <= Self.smallCluster ? Self.smallCluster : Rendezvous.trackerCount
        return best(count, for: blob).filter { $0.name != own }.map {
            Tracker(name: $0.name, mark: SplitMix64.mix($0.hash ^ SplitMix64.mix($0.boot)))
        }
    }

    private func best(_ count: Int, for blob: WireID) -> [NodeTable.Node] {
        let key = Rendezvous.trackerKey(blob)
        // Names decide between equal scores, and are compared only then.
        var best: [(score: UInt64, number: UInt32)] = []
        for (number, hash) in nodes.liveHashes.enumerated() where hash != 0 {
            let score = Rendezvous.score(hash, key)
            guard best.count < count || score >= best[best.count - 1].score else { continue }
            let number = UInt32(number)
            var at = best.count
            while at > 0,
                best[at - 1].score < score
                    || best[at - 1].score == score && nodes[best[at - 1].number].name < nodes[number].name
            {
                at -= 1
            }
            best.insert((score, number), at: at)
            if best.count > count { best.removeLast() }
        }
        return best.map { nodes[$0.number] }
    }

    /// A tracker's answer: the number of live nodes that are interested in a blob, without the asker, and up to `limit`
    /// of them. The list starts at a place that depends on the asker. The hashes and records take at most `bytes`
    /// bytes. `toTracker`: names only records that came from the nodes themselves. Otherwise trackers would pass
    /// outdated records to each other for ever.
    package func named(
        _ blob: WireID, for asker: NodeName, limit: Int, bytes: Int = .max, toTracker: Bool = false
    ) -> (count: Int, nodes: [Named]) {
        guard let table = blobs[blob] else { return (0, []) }
        let own = nodes.number(of: asker)
        func isNamed(_ entry: BlobRecords.Entry) -> Bool {
            entry.state != .gone && entry.node != own && (entry.isAnnounced || !toTracker)
                && nodes.liveHashes[Int(entry.node)] != 0
        }
        let entries = table.entries
        let count = entries.count(where: isNamed)
        guard count > 0 else { return (0, []) }
        let start = count > limit ? Int(Rendezvous.hash(of: asker) % UInt64(entries.count)) : 0
        var named: [Named] = []
        named.reserveCapacity(min(count, limit))
        var room = bytes
        for offset in entries.indices {
            guard named.count < limit else { break }
            let entry = entries[start + offset < entries.count ? start + offset : start + offset - entries.count]
            guard isNamed(entry) else { continue }
            let record = entry.record
            room -= MemoryLayout<UInt64>.size + record.byteCount
            guard room >= 0 else { break }
            named.append(Named(node: nodes.liveHashes[Int(entry.node)], record: record))
        }
        return (count, named)
    }

    /// Notes that a node has shown its interest in a blob by a request, perhaps before any tracker has named it.
    package mutating func noteInterest(of name: NodeName, in blob: WireID, now: Duration) {
        guard record(of: name, about: blob) == nil else { return }
        hear(blob, [Named(node: Rendezvous.hash(of: name), record: ContentRecord(.registered))], now: now)
    }

    /// The name of a node with this hash; nil when it is not known.
    package func name(hash: UInt64) -> NodeName? { nodes.number(hash: hash).map { nodes[$0].name } }
}

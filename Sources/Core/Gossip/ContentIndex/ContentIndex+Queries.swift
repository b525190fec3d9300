import ChunkCore

extension ContentIndex {
    /// Returns live nodes that may have a chunk, best first: nodes of the asker's zone come before all others, and
    /// likelier suppliers before less likely ones. The order of equal nodes differs from asker to asker, so that not all
    /// ask the same node. The asker itself is never among them.
    ///
    /// A reply counts more than gossip. When there are many nodes, only some are returned. Nodes that `isUsable`
    /// refuses are left out.
    package func suppliers(
        ofChunk chunk: Int, of chunkCount: Int, in blob: WireID, for asker: NodeName, now: Duration,
        where isUsable: (NodeName) -> Bool = { _ in true }
    ) -> [Supplier] {
        guard let table = blobs[blob] else { return [] }
        let own = nodes.number(of: asker)
        let zone = own.map { nodes[$0].zone } ?? 0
        let salt = Rendezvous.hash(of: asker)
        var near = Candidates(limit: limits.suppliers)
        var far = Candidates(limit: limits.suppliers)

        func offer(_ number: UInt32, _ probability: Double) {
            let node = nodes[number]
            guard node.isLive, number != own, probability > 0, isUsable(node.name) else { return }
            let candidate = Candidates.One(
                probability: probability, order: SplitMix64.mix(node.hash ^ salt), name: node.name)
            if zone != 0, node.zone == zone { near.add(candidate) } else { far.add(candidate) }
        }

        var listed: [UInt32] = []
        for fact in table.exact {
            guard let isResident = fact.window[chunk] else { continue }
            let age = now - fact.learned
            guard age <= (isResident ? limits.presentFor : limits.absentFor) else { continue }
            listed.append(fact.node)
            offer(fact.node, isResident ? 1 : 0)
        }
        // The search starts at a place that depends on the asker. So the askers look at different nodes, and none has
        // to look at all of 10,000.
        let count = table.entries.count
        let start = count == 0 ? 0 : Int((salt ^ UInt64(chunk >> 4)) % UInt64(count))
        for offset in 0..<count where !near.isFull {
            let entry = table.entries[start + offset < count ? start + offset : start + offset - count]
            guard entry.state == .complete || entry.state == .partial, !listed.contains(entry.node) else { continue }
            offer(entry.node, entry.record.probability(ofChunk: chunk, of: chunkCount))
        }
        return near.suppliers(isSameZone: true) + far.suppliers(isSameZone: false)
    }

    /// Keeps the first `limit` candidates that are offered.
    private struct Candidates {
        struct One {
            let probability: Double
            let order: UInt64
            let name: NodeName
        }

        let limit: Int
        private(set) var list: [One] = []

        var isFull: Bool { list.count >= limit }

        mutating func add(_ one: One) { if !isFull { list.append(one) } }

        func suppliers(isSameZone: Bool) -> [Supplier] {
            list.sorted { a, b in
                a.probability == b.probability
                    ? (a.order, a.name) < (b.order, b.name) : a.probability > b.probability
            }.map { Supplier(node: $0.name, probability: $0.probability, isSameZone: isSameZone) }
        }
    }

    /// The records of live nodes about a blob, ordered by name.
    package func standings(of blob: WireID) -> [(name: NodeName, record: ContentRecord)] {
        guard let table = blobs[blob] else { return [] }
        return table.entries.filter { $0.state != .gone && nodes[$0.node].isLive }
            .map { (nodes[$0.node].name, $0.record) }.sorted { $0.0 < $1.0 }
    }

    /// One node's record of a blob; nil when there is none.
    package func record(of name: NodeName, about blob: WireID) -> ContentRecord? {
        nodes.number(of: name).flatMap { blobs[blob]?[$0]?.record }
    }

    /// The largest part of a blob that another live node has, 0...1; nil when no other node is interested.
    package func largestFraction(of blob: WireID, besides own: NodeName) -> Double? {
        let own = nodes.number(of: own)
        return blobs[blob]?.entries.lazy.filter { $0.state != .gone && $0.node != own && nodes[$0.node].isLive }
            .map(\.record.fraction).max()
    }

    /// Of several ids for one blob, the position of that under which another live node has most of it; nil when no other
    /// node is interested. A node's records of the same blob arrive at different times. So one that is still downloading
    /// counts under the first of its ids, or the askers would change between the ids' fetch trees.
    package func bestID(among ids: [WireID], besides own: NodeName) -> Int? {
        let own = nodes.number(of: own)
        var best: (position: Int, node: UInt32, fraction: Double)?
        for (position, id) in ids.enumerated() {
            for entry in blobs[id]?.entries ?? []
            where entry.state != .gone && entry.node != own && nodes[entry.node].isLive {
                let fraction: Double = entry.record.fraction
                if fraction > best?.fraction ?? -1 { best = (position, entry.node, fraction) }
            }
        }
        guard let best, best.fraction < 1 else { return best?.position }
        return ids.firstIndex { blobs[$0]?[best.node].map { $0.state != .gone } ?? false }
    }

    /// The number of other live nodes that want a blob and lack some of it, up to 64.
    package func downloaders(of blob: WireID, besides own: NodeName) -> Int {
        let own = nodes.number(of: own)
        var count: Int = 0
        for entry in blobs[blob]?.entries ?? [] where entry.state == .registered || entry.state == .partial {
            if entry.node != own, nodes[entry.node].isLive, entry.record.fraction < 1 { count += 1 }
            if count == 64 { break }
        }
        return count
    }

    /// Returns live nodes that have a blob or some of it, and so have the parts of its image. Their order differs from
    /// asker to asker. The asker itself is never among them.
    package func mounted(_ blob: WireID, for asker: NodeName, limit: Int) -> [NodeName] {
        guard let table = blobs[blob] else { return [] }
        let own = nodes.number(of: asker)
        let salt = Rendezvous.hash(of: asker)
        var best = Rendezvous.Best<NodeName>(limit)
        for entry in table.entries where entry.state == .complete || entry.state == .partial {
            let node = nodes[entry.node]
            guard node.isLive, entry.node != own else { continue }
            best.add(node.name, score: SplitMix64.mix(node.hash ^ salt))
        }
        return best.list.map(\.value)
    }

    /// The interested nodes that should fetch a segment, best first. Nodes that `isUsable` refuses are skipped.
    package func rendezvous(
        _ blob: WireID, segment: UInt64, limit: Int = 1, where isUsable: (NodeName) -> Bool = { _ in true }
    ) -> [NodeName] {
        guard let table = blobs[blob] else { return [] }
        let key = Rendezvous.key(blob, segment: segment)
        var best = Rendezvous.Best<NodeName>(limit)
        for entry in table.entries where entry.state != .gone {
            let node = nodes[entry.node]
            let score = Rendezvous.score(node.hash, key)
            guard best.accepts(score), node.isLive, isUsable(node.name) else { continue }
            best.add(node.name, score: score)
        }
        return best.list.map(\.value)
    }

    /// Whether two nodes are in the same zone; false when the zone of one is not known.
    package func isSameZone(_ a: NodeName, _ b: NodeName) -> Bool {
        guard let first = nodes.number(of: a), let second = nodes.number(of: b) else { return false }
        return nodes[first].zone != 0 && nodes[first].zone == nodes[second].zone
    }
}

// MARK: - The tree of a segment

extension ContentIndex {
    /// The nodes that `name` may ask to fetch a segment, nearest first: its parent in the tree that the scores make,
    /// then its grandparent, up to the top. Empty when `name` is the top, which asks the registry.
    ///
    /// Every returned node has a higher score than `name`, whatever members each node knows. So nodes never wait for
    /// each other in a circle. A node with n nodes above it asks number ⌊(n-1)/k⌋ of them, in order of score; k is
    /// `fanOut`. So each node is asked by about k others, and the tree is log_k deep. The nodes of a zone have their
    /// own tree, and only the best node of each zone is in the tree across zones. So a chunk enters a zone once.
    package func above(
        _ name: NodeName, _ blob: WireID, segment: UInt64, fanOut: Int, where isUsable: (NodeName) -> Bool
    ) -> [NodeName] {
        guard let table = blobs[blob] else { return [] }
        let key = Rendezvous.key(blob, segment: segment)
        let own = nodes.number(of: name)
        let ownHash = own.map { nodes[$0].hash } ?? Rendezvous.hash(of: name)
        let ownScore = Rendezvous.score(ownHash, key)
        let ownZone = own.map { nodes[$0].zone } ?? 0
        var near: [Standing] = []
        /// The best node of each other zone, if its score is higher than that of `name`.
        var tops: [UInt16: Standing] = [:]
        for entry in table.entries where entry.state != .gone && entry.node != own {
            let node = nodes[entry.node]
            let standing = Standing(score: Rendezvous.score(node.hash, key), number: entry.node)
            guard standing.score > ownScore, node.isLive else { continue }
            if node.zone == ownZone {
                if isUsable(node.name) { near.append(standing) }
            } else if (tops[node.zone]?.score ?? 0) < standing.score, isUsable(node.name) {
                tops[node.zone] = standing
            }
        }
        return Self.path(near.isEmpty ? Array(tops.values) : near, fanOut, nodes)
    }

    private struct Standing {
        let score: UInt64
        let number: UInt32
    }

    /// The parent, the grandparent and so on of the node that follows all of these in order of score.
    private static func path(_ above: [Standing], _ fanOut: Int, _ nodes: NodeTable) -> [NodeName] {
        let sorted = above.sorted { a, b in
            a.score == b.score ? nodes[a.number].name < nodes[b.number].name : a.score > b.score
        }
        var path: [NodeName] = []
        var rank = sorted.count
        while rank > 0 {
            rank = (rank - 1) / max(1, fanOut)
            path.append(nodes[sorted[rank].number].name)
        }
        return path
    }

    /// Whether `asker` may ask `name` to fetch a segment. Only nodes with a lower score may. So nodes never wait for
    /// each other in a circle, and no node fetches for another one that should do so itself.
    package static func mayAsk(_ asker: NodeName, _ name: NodeName, _ blob: WireID, segment: UInt64) -> Bool {
        let key = Rendezvous.key(blob, segment: segment)
        return Rendezvous.score(Rendezvous.hash(of: asker), key) < Rendezvous.score(Rendezvous.hash(of: name), key)
    }
}

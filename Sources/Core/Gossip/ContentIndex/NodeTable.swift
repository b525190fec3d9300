import ChunkCore

/// The nodes of a `ContentIndex`, each with a small number. A number is given to another node only after all records of
/// its earlier node are removed.
struct NodeTable: Sendable {
    enum Standing: Equatable, Sendable {
        /// The node is live according to the membership.
        case live
        /// The node has not been live, or not known to be live, since this time.
        case absent(since: Duration)
    }

    struct Node: Sendable {
        var name: NodeName
        var hash: UInt64
        /// Number of the node's zone; 0 when the zone is not known.
        var zone: UInt16 = 0
        fileprivate(set) var standing: Standing
        /// The boot of the node's last records. Boots come from wall clocks, so their values give no order.
        var boot: UInt64 = 0
        /// The boot before that one. Its records may still arrive, and are invalid.
        var previousBoot: UInt64 = 0
        /// The boot in the node's member record, which may lag.
        var memberBoot: UInt64 = 0
        /// Number of records that came from the node itself.
        var announced = 0
        var tally = ContentIndex.Tally()
        var isLive: Bool { standing == .live }
    }

    /// Maximum number of zones. Any further zone counts as unknown.
    private static let maxZones = 1024

    private var nodes: [Node?] = []
    /// The numbers of nodes by the hash of their names. If two names have the same hash, the second node gets no
    /// number.
    private var numbers: [UInt64: UInt32] = [:]
    private var free: [UInt32] = []
    private var zones: [String: UInt16] = [:]
    /// The hash of each live node's name, by number; 0 for any other node. Trackers are found by searching this array.
    private(set) var liveHashes: [UInt64] = []
    private(set) var liveCount = 0

    var count: Int { numbers.count }

    func number(of name: NodeName) -> UInt32? {
        number(hash: Rendezvous.hash(of: name)).flatMap { self[$0].name == name ? $0 : nil }
    }

    func number(hash: UInt64) -> UInt32? { numbers[hash] }

    /// The node with this number; traps when the number is not in use (a programmer error).
    subscript(_ number: UInt32) -> Node {
        get {
            guard let node = nodes[Int(number)] else { preconditionFailure("node number \(number) is free") }
            return node
        }
        set { nodes[Int(number)] = newValue }
    }

    /// Returns the node's number, and gives it one if it has none; nil when there are `limit` nodes already.
    mutating func intern(_ name: NodeName, limit: Int, now: Duration) -> UInt32? {
        let hash = Rendezvous.hash(of: name)
        if let number = numbers[hash] { return self[number].name == name ? number : nil }
        guard numbers.count < limit else { return nil }
        let node = Node(name: name, hash: hash, standing: .absent(since: now))
        let number: UInt32
        if let reused = free.popLast() {
            number = reused
            nodes[Int(number)] = node
        } else {
            number = UInt32(nodes.count)
            nodes.append(node)
            liveHashes.append(0)
        }
        numbers[hash] = number
        return number
    }

    mutating func setStanding(_ number: UInt32, _ standing: Standing) {
        let wasLive = self[number].isLive
        nodes[Int(number)]?.standing = standing
        let isLive = standing == .live
        if wasLive != isLive { liveCount += isLive ? 1 : -1 }
        liveHashes[Int(number)] = isLive ? self[number].hash : 0
    }

    /// Updates a node's counts for an entry that is added (1) or removed (-1).
    mutating func note(_ entry: BlobRecords.Entry, _ change: Int) {
        let at = Int(entry.node)
        if entry.isAnnounced { nodes[at]?.announced += change }
        switch entry.state {
        case .registered: nodes[at]?.tally.registered += change
        case .partial: nodes[at]?.tally.partial += change
        case .complete: nodes[at]?.tally.complete += change
        case .gone: break
        }
    }

    mutating func setZone(_ number: UInt32, _ zone: String) {
        if zone.isEmpty {
            self[number].zone = 0
        } else if let known = zones[zone] {
            self[number].zone = known
        } else if zones.count < Self.maxZones {
            zones[zone] = UInt16(zones.count + 1)
            self[number].zone = UInt16(zones.count)
        } else {
            self[number].zone = 0
        }
    }

    /// Numbers of nodes absent since `time` or earlier, ascending.
    func absent(since time: Duration) -> [UInt32] {
        nodes.indices.compactMap { at in
            guard let node = nodes[at], case .absent(let since) = node.standing, since <= time else { return nil }
            return UInt32(at)
        }
    }

    /// Frees the number of an absent node. Nothing may refer to it any more.
    mutating func remove(_ number: UInt32) {
        numbers[self[number].hash] = nil
        nodes[Int(number)] = nil
        free.append(number)
    }
}

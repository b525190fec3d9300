import ChunkCore

/// The content of other nodes, for the blobs that this node uses or tracks. It has one small record per node and blob,
/// which the node itself announced or a tracker named, and exact residency from replies.
///
/// All of it is advice: a wrong record only costs a request to a peer that lacks the chunk. A value without clock or
/// I/O. Use it from one thread at a time. Names of nodes and blobs are kept once; a record takes 32 bytes
/// (`BlobRecords.Entry`).
package struct ContentIndex: Sendable {
    /// Limits and times.
    package struct Limits: Sendable, Equatable {
        /// Maximum number of nodes known by name, including dead ones: 16,384 × about 200 bytes = 3 MB.
        package var nodes = 16_384
        /// Maximum number of records that came from the nodes themselves: 524,288 × 32 bytes × 5/4 for growth = 21 MB.
        /// Each node tells its records to 3 trackers, so a tracker has about 3 times as many as a node has blobs.
        package var announced = 524_288
        /// Maximum number of records that came from one node itself, so that no node fills the index. Its oldest
        /// records make room for newer ones. In a small cluster, every node receives all that another announces.
        package var announcedPerNode = 16_384
        /// Maximum number of records that trackers named, in total and per blob: 262,144 × 32 bytes × 5/4 = 10 MB.
        package var heard = 262_144
        package var heardPerBlob = 4_096
        /// Maximum number of nodes per blob whose exact residency is kept: 64 × up to 512 bytes of bits = 32 KiB per
        /// blob in use.
        package var exactPerBlob = 64
        /// How long a reply that a chunk is resident is believed. Evictions are rare.
        package var presentFor = Duration.seconds(60)
        /// How long a reply that a chunk is not resident is believed. The chunk may be on its way to that node.
        package var absentFor = Duration.seconds(2)
        /// How long the records of a dead node are kept, in case it comes back.
        package var remembered = Duration.seconds(600)
        /// Time after which a record that was not announced again is dropped: a little more than two rounds of
        /// `Announcements.Limits.renewal`, and stretched like it.
        package var believed = Duration.seconds(5 * 3600)
        /// Time after which a node no longer counts as interested, if trackers named other nodes but not this one.
        package var unnamed = Duration.seconds(60)
        /// Maximum number of suppliers from the asker's zone in one answer, and of suppliers from other zones.
        package var suppliers = 16

        package init() {}
    }

    /// The result of adding a record.
    package enum Applied: Equatable, Sendable {
        case changed
        /// The record is not newer than the known one.
        case stale
        case invalid(ContentRecord.Invalid)
        /// There are too many nodes or records.
        case full
    }

    /// A node that may have a chunk.
    package struct Supplier: Equatable, Sendable {
        package let node: NodeName
        /// The probability that it has the chunk: 1 when it said so in a reply or has the whole blob.
        package let probability: Double
        package let isSameZone: Bool

        package init(node: NodeName, probability: Double, isSameZone: Bool) {
            self.node = node
            self.probability = probability
            self.isSameZone = isSameZone
        }
    }

    /// The number of blobs that a node is known to have.
    package struct Tally: Equatable, Sendable {
        package var registered = 0
        package var partial = 0
        package var complete = 0

        package init() {}
    }

    package let limits: Limits
    var nodes = NodeTable()
    var blobs: [WireID: BlobRecords] = [:]
    /// Number of records that came from the nodes themselves, and of records that trackers named.
    package private(set) var announcedCount = 0
    package private(set) var heardCount = 0
    /// Number of records refused for lack of room since the start.
    package private(set) var refusedCount = 0
    /// A number that grows when a node becomes live, is gone, or changes its zone.
    private var standings: UInt64 = 0
    /// The records that the last few restarted nodes had before, until they are taken.
    private var beforeRestart: [(node: NodeName, records: [(blob: WireID, record: ContentRecord)])] = []
    private static let maxRestarts: Int = 8

    package init(limits: Limits = Limits()) { self.limits = limits }

    // MARK: - Nodes

    /// Notes that a node is live according to the membership, with its zone ("" is none) and its boot. Its earlier
    /// records under the same boot become valid again. False when there are too many nodes.
    @discardableResult
    package mutating func setMember(_ name: NodeName, zone: String, boot: UInt64 = 0, now: Duration) -> Bool {
        guard let number = nodes.intern(name, limit: limits.nodes, now: now) else {
            refusedCount += 1
            return false
        }
        let before = (nodes[number].standing, nodes[number].zone)
        nodes.setStanding(number, .live)
        nodes.setZone(number, zone)
        if before != (nodes[number].standing, nodes[number].zone) { standings += 1 }
        if boot != nodes[number].memberBoot { begin(number, boot: boot) }
        nodes[number].memberBoot = boot
        return true
    }

    /// Notes that a node is dead or has left. It no longer counts as a supplier and gets no requests, but its records are
    /// kept for a while.
    package mutating func forget(_ name: NodeName, now: Duration) {
        guard let number = nodes.number(of: name), nodes[number].isLive else { return }
        nodes.setStanding(number, .absent(since: now))
        standings += 1
    }

    /// Removes a node that the membership no longer knows, since another may need its place.
    package mutating func remove(_ name: NodeName) {
        guard let number = nodes.number(of: name) else { return }
        remove([number])
    }

    /// Notes that a node has restarted and counts its records from the beginning. All its earlier records are invalid.
    private mutating func begin(_ number: UInt32, boot: UInt64) {
        guard case let old = nodes[number].boot, boot != old else { return }
        nodes[number].previousBoot = old
        nodes[number].boot = boot
        guard nodes[number].announced > 0 else { return }
        let name: NodeName = nodes[number].name
        beforeRestart = beforeRestart.suffix(Self.maxRestarts - 1) + [(name, records(of: name))]
        drop { $0.node == number && $0.isAnnounced }
    }

    /// The records that a node had before it restarted. It probably still has that content, and will tell it again.
    package mutating func takeRecords(beforeRestartOf name: NodeName) -> [(blob: WireID, record: ContentRecord)] {
        defer { beforeRestart.removeAll { $0.node == name } }
        return beforeRestart.filter { $0.node == name }.flatMap(\.records)
    }

    /// A number that changes whenever the set of live nodes interested in the blob changes, or one of them changes its
    /// zone.
    package func interestVersion(of blob: WireID) -> UInt64 { standings &+ (blobs[blob]?.interest ?? 0) }

    /// Whether the node is live according to the membership.
    package func isLive(_ name: NodeName) -> Bool { nodes.number(of: name).map { nodes[$0].isLive } ?? false }

    /// Number of live nodes.
    package var liveCount: Int { nodes.liveCount }
    package var blobCount: Int { blobs.count }
    package var recordCount: Int { announcedCount + heardCount }

    // MARK: - Records

    /// Adds a node's record of its own content. A new boot makes the node's earlier records invalid. Under one boot
    /// the record with the higher version is valid; the node itself counts the versions. Never traps.
    package mutating func apply(
        _ name: NodeName, _ blob: WireID, boot: UInt64 = 0, version: UInt32, payload: [UInt8], now: Duration
    ) -> Applied {
        do throws(ContentRecord.Invalid) {
            return apply(
                name, blob, boot: boot, version: version, try ContentRecord(payload: payload), now: now)
        } catch { return .invalid(error) }
    }

    /// Adds a decoded record, such as this node's own.
    package mutating func apply(
        _ name: NodeName, _ blob: WireID, boot: UInt64 = 0, version: UInt32, _ record: ContentRecord, now: Duration
    ) -> Applied {
        guard let number = nodes.intern(name, limit: limits.nodes, now: now) else {
            refusedCount += 1
            return .full
        }
        guard boot == nodes[number].boot || boot != nodes[number].previousBoot else { return .stale }
        begin(number, boot: boot)
        if let known = blobs[blob]?[number], known.isAnnounced {
            // The node announced this record again, so it is still valid.
            if version == known.version { blobs[blob]?.renew(number, heard: Self.seconds(now)) }
            guard version > known.version else { return .stale }
        } else {
            // A record that says "gone" adds nothing if no record of this node and blob is known.
            if record.state == .gone, blobs[blob]?[number] == nil { return .stale }
            guard announcedCount < limits.announced else {
                refusedCount += 1
                return .full
            }
            if nodes[number].announced >= limits.announcedPerNode { dropOldest(of: number) }
        }
        let entry = BlobRecords.Entry(node: number, version: version, heard: Self.seconds(now), record)
        if let old = blobs[blob, default: BlobRecords()].put(entry) { note(old, -1) }
        note(entry, 1)
        return .changed
    }

    /// Adds a tracker's records of other nodes, as hints. Records of unknown nodes are skipped.
    package mutating func hear(_ blob: WireID, _ named: [Named], now: Duration) {
        guard !named.isEmpty else { return }
        let seconds = Self.seconds(now)
        var hints: [BlobRecords.Entry] = []
        hints.reserveCapacity(min(named.count, limits.heardPerBlob))
        for one in named.prefix(limits.heardPerBlob) where one.record.state != .gone {
            guard let number = nodes.number(hash: one.node) else { continue }
            hints.append(BlobRecords.Entry(node: number, version: nil, heard: seconds, one.record))
        }
        hints.sort { $0.node < $1.node }
        // The table is taken out of the dictionary, since otherwise all of it would be copied.
        var table = blobs.removeValue(forKey: blob) ?? BlobRecords()
        let heard = table.entries.count { !$0.isAnnounced }
        let room = min(limits.heardPerBlob - heard, limits.heard - heardCount)
        if heardCount >= limits.heard { refusedCount += 1 }
        var changes: [(BlobRecords.Entry, Int)] = []
        table.hear(hints, room: room, oldest: seconds - min(seconds, Self.seconds(limits.unnamed))) { entry, change in
            changes.append((entry, change))
        }
        for (entry, change) in changes { note(entry, change) }
        if !table.isEmpty { blobs[blob] = table }
    }

    /// Forgets the records that trackers named for a blob. They are of no more use when this node has all of the blob,
    /// or has removed it.
    package mutating func forgetHeard(_ blob: WireID) {
        guard var table = blobs.removeValue(forKey: blob) else { return }
        for entry in table.remove(where: { !$0.isAnnounced }) { note(entry, -1) }
        if !table.isEmpty { blobs[blob] = table }
    }

    /// Forgets this node's own record of a blob, and those that trackers named. Its own records never arrive late, so
    /// no "gone" record has to stay.
    package mutating func forget(_ blob: WireID, of own: NodeName) {
        guard var table = blobs.removeValue(forKey: blob) else { return }
        let number: UInt32? = nodes.number(of: own)
        for entry in table.remove(where: { !$0.isAnnounced || $0.node == number }) { note(entry, -1) }
        if !table.isEmpty { blobs[blob] = table }
    }

    /// All records of a node's content, ordered by blob. This searches all blobs.
    package func records(of name: NodeName) -> [(blob: WireID, record: ContentRecord)] {
        guard let number = nodes.number(of: name) else { return [] }
        return blobs.compactMap { blob, table in table[number].map { (blob, $0.record) } }.sorted { $0.0 < $1.0 }
    }

    /// The number of blobs that the node is known to have.
    package func tally(of name: NodeName) -> Tally { nodes.number(of: name).map { nodes[$0].tally } ?? Tally() }

    /// Seconds for which a "gone" record is kept, so that an older record that arrives late does not replace it.
    private static let goneFor: UInt32 = 120

    private static func seconds(_ time: Duration) -> UInt32 { UInt32(clamping: Int64(time / .seconds(1))) }

    private mutating func note(_ entry: BlobRecords.Entry, _ change: Int) {
        if entry.isAnnounced { announcedCount += change } else { heardCount += change }
        nodes.note(entry, change)
    }

    // MARK: - Making room

    /// Drops the oldest quarter of a node's records when the node is at its limit, so that its newest images stay
    /// known.
    private mutating func dropOldest(of number: UInt32) {
        var versions = blobs.values.compactMap { $0[number] }.filter(\.isAnnounced).map(\.version)
        versions.sort()
        guard let limit = versions.dropFirst(max(1, versions.count / 4)).first else { return }
        drop { $0.node == number && $0.isAnnounced && $0.version < limit }
    }

    /// Drops the records for which `isDropped` is true.
    private mutating func drop(where isDropped: (BlobRecords.Entry) -> Bool) {
        for blob in Array(blobs.keys) {
            guard var table = blobs.removeValue(forKey: blob) else { continue }
            for entry in table.remove(where: isDropped) { note(entry, -1) }
            if !table.isEmpty { blobs[blob] = table }
        }
    }

    private mutating func remove(_ numbers: [UInt32]) {
        let gone = Set(numbers)
        for blob in Array(blobs.keys) { blobs[blob]?.forgetExact { gone.contains($0.node) } }
        drop { gone.contains($0.node) }
        for number in numbers {
            nodes.setStanding(number, .absent(since: .zero))
            nodes.remove(number)
        }
        standings += 1
    }

    /// Drops old entries: records of nodes that died long ago, "gone" records, exact residency, and records that were
    /// not announced again. The records of `own` are kept without being announced again. Call it about once per minute.
    package mutating func sweep(now: Duration, keeping own: NodeName? = nil) {
        let kept = own.flatMap { nodes.number(of: $0) }
        let seconds = Self.seconds(now)
        let believed = Self.seconds(limits.believed * Announcements.stretch(nodes: liveCount))
        let oldest = now - limits.presentFor
        for blob in Array(blobs.keys) { blobs[blob]?.forgetExact { $0.learned < oldest } }
        drop { entry in
            let age = seconds - min(seconds, entry.heard)
            return entry.state == .gone ? age >= Self.goneFor : age > believed && entry.node != kept
        }
        let dead = nodes.absent(since: now - limits.remembered)
        if !dead.isEmpty { remove(dead) }
    }

    // MARK: - Exact residency

    /// Notes a node's exact residency from a reply. It replaces the residency from the node's previous reply.
    package mutating func learn(_ name: NodeName, _ blob: WireID, _ window: ResidencyWindow, now: Duration) {
        guard let number = nodes.number(of: name) else { return }
        blobs[blob, default: BlobRecords()].learn(
            .init(node: number, window: window, learned: now), limit: limits.exactPerBlob)
    }

    /// Notes that a node gave a chunk, or said that it does not have it.
    package mutating func learn(
        _ name: NodeName, _ blob: WireID, chunk: Int, isResident: Bool, now: Duration
    ) {
        guard let number = nodes.number(of: name), chunk >= 0 else { return }
        if blobs[blob]?.amend(number, chunk, isResident, now: now) == true { return }
        let byte: UInt8 = isResident ? 1 << UInt8(chunk & 7) : 0
        guard isResident, let window = ResidencyWindow(first: chunk & ~7, bits: [byte]) else {
            // A window of zeros would also say that the neighbouring chunks are absent. Only a complete reply may say
            // that.
            return
        }
        learn(name, blob, window, now: now)
    }

    /// Memory of the records and names in bytes, calculated from their sizes and the capacity of their arrays.
    package var byteCount: Int {
        let records = blobs.values.reduce(0) { $0 + $1.entries.capacity * MemoryLayout<BlobRecords.Entry>.stride }
        let exact = blobs.values.reduce(0) { $0 + $1.exact.reduce(0) { $0 + 64 + $1.window.bits.count } }
        // Memory per name: a slot in each array, a slot in the dictionary at three quarters full, and the text with its
        // heap header.
        let names = nodes.count * (MemoryLayout<NodeTable.Node?>.stride + 8 + 12 * 4 / 3 + 32 + NodeName.maxByteCount)
        let tables = blobs.count * (MemoryLayout<BlobRecords>.stride + WireID.byteCount) * 4 / 3
        return records + exact + names + tables
    }
}

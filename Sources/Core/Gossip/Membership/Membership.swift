import ChunkCore

/// The members of the cluster, found by SWIM with Lifeguard and by anti-entropy. This value only decides; it does no
/// I/O.
///
/// The shell reports events (`handle`), carries out the directives, and calls again with `.tick` at `nextDeadline` at
/// the latest. The same events at the same times with the same seed give the same directives.
///
/// Sources: Das, Gupta, Motivala, "SWIM", DSN 2002; Dadgar, Phillips, Currey, "Lifeguard: local health awareness for
/// more accurate failure detection", 2017 (arXiv 1707.00788). This implementation differs from them, since a connection
/// proves its peer's name. A suspect does not die while it talks to us. It is told at once that it is suspected. If
/// another member reports it as dead, this confirms the suspicion, but does not make it dead for us.
///
/// Value type. Use it from one thread at a time.
package struct Membership: Sendable {
    /// An event that the shell reports.
    package enum Event: Sendable {
        /// Presumed addresses (`ip:port`) of other members: the complete list that discovery knows now.
        case seeds([String])
        /// A frame came from the peer whose certificate has this name, as a request or as the answer to one. The proofs
        /// of its records are verified, and records with a bad proof are removed.
        case received(GossipFrame, from: NodeName)
        /// A frame to this peer could not be delivered.
        case unreachable(NodeName)
        /// The answer to `.sign`.
        case signed(NodeRecord)
        /// The address, zone or version of this node changed.
        case update(address: String, zone: String, version: String)
        /// This node has a new certificate. Its record must be signed with it.
        case certificateChanged
        /// Leave the cluster. `.departed` follows when other members know.
        case leave
        case tick
    }

    /// An action for the shell.
    package enum Directive: Equatable, Sendable {
        /// Send a frame. If its receiver sent the frame being handled as a request, this is the answer.
        case send(GossipFrame, to: Destination)
        /// Sign this record of this node and return it as `.signed`.
        case sign(NodeRecord)
        /// A member is new, or has a new state or record.
        case changed(Member)
        /// A member is no longer known.
        case forgotten(NodeName)
        /// A member has a newer record of our name: from another node, or from an earlier process if our clock went back.
        case conflict(NodeRecord)
        /// Another process with a certificate for our name has sent us its record itself, so it is running.
        case nameConflict(NodeRecord)
        /// Our goodbye has been gossiped; the process may end.
        case departed
    }

    /// Counters since the start, for metrics.
    package struct Statistics: Equatable, Sendable {
        package var probes = 0
        package var probesFailed = 0
        package var refutations = 0
        /// Records refused because the table is full of living members.
        package var refusedFull = 0
        /// Frames cut or messages ignored because they break a rule of the protocol.
        package var refusedMessages = 0
    }

    package let configuration: MembershipConfiguration
    package internal(set) var statistics = Statistics()
    /// This node's record, as it was last signed.
    package internal(set) var own: NodeRecord

    var table: MemberTable
    var queue = BroadcastQueue()
    var random: SplitMix64
    var output = Output()

    // This node's record.
    var pendingRecord: NodeRecord?
    /// This node's incarnation must become higher than this one as soon as `recordNotBefore` allows.
    var mustExceed: UInt64?
    var recordNotBefore: Duration = .zero
    var leaveDeadline: Duration?
    var hasDeparted = false

    // Failure detection.
    var localHealth = 0
    var sequence: UInt32
    var probe: Probe?
    var nextProbe: Duration
    var tour = Tour()
    var urgent: [Int] = []
    var relays: [Relay] = []
    var suspicions: [Int: Suspicion] = [:]
    /// No suspicion ends before this time.
    var nextSuspicion: Duration = .seconds(Int64.max)

    // Gossip, anti-entropy, joining.
    var partners: [Int] = []
    var nextPartner = 0
    var nextGossip: Duration?
    var lastGossip: Duration = .zero
    var nextSync: Duration
    var awaitedSyncs = 0
    var lastDigest: UInt64 = 0
    var lastChange: Duration
    var quietSyncNotBefore: Duration = .zero
    var quietSyncPause: Duration
    /// Announced records that were requested, with the time of the request.
    var wanted: [UInt64: Duration] = [:]
    /// Records to request in the answer to the frame being handled.
    var wantedNow: [UInt64] = []
    var syncCoveredAll = true
    var syncAllowance: Double
    var syncAllowanceAt: Duration = .zero
    var seeds: [Seed] = []
    var nextRejoin: Duration
    /// The remaining `settlingRounds`.
    var settlingRounds: Int = 0
    /// Whether seeds are contacted as soon as the record is signed with a new certificate.
    var joinsWhenSigned: Bool = false
    var nextHousekeeping: Duration

    /// Starts with this node's signed record and a seed for the random generator. `now` is any monotonic time. `known`
    /// are members remembered from an earlier run. They count as alive until they turn out not to be.
    package init(
        configuration: MembershipConfiguration, own: NodeRecord, known: [NodeRecord] = [], seed: UInt64, now: Duration
    ) {
        self.configuration = configuration
        self.own = own
        table = MemberTable(own: own, now: now)
        table.reserve(known.count)
        for record in known where !record.hasLeft && table.find(record.name) == nil {
            _ = table.insert(record, limit: configuration.maxMembers, now: now)
        }
        random = SplitMix64(seed: seed)
        sequence = UInt32(truncatingIfNeeded: random.next())
        // A random delay keeps nodes that start together from acting together.
        nextProbe = now + configuration.probeInterval * Double.random(in: 0..<1, using: &random)
        nextSync = now + configuration.syncInterval * Double.random(in: 0..<1, using: &random)
        nextRejoin = now
        nextHousekeeping = now + Self.housekeepingInterval
        syncAllowance = Double(configuration.syncBytesPerSecond)
        syncAllowanceAt = now
        quietSyncPause = configuration.quietTime
        lastGossip = now - configuration.gossipInterval
        lastChange = now
        lastDigest = table.root
    }

    static let housekeepingInterval: Duration = .seconds(60)

    // MARK: - Acting

    /// Handles one event and everything that is due.
    package mutating func handle(_ event: Event, now: Duration) -> [Directive] {
        switch event {
        case .seeds(let addresses): setSeeds(addresses, now: now)
        case .received(let frame, let from): receive(frame, from: from, now: now)
        case .unreachable(let name): noteUnreachable(name)
        case .signed(let record): adopt(record, now: now)
        case .update(let address, let zone, let version):
            changeOwn(address: address, zone: zone, version: version)
        case .certificateChanged: signAnew(now: now)
        case .leave: leave(now: now)
        case .tick: break
        }
        runTimers(now)
        if table.root != lastDigest {
            lastDigest = table.root
            lastChange = now
            quietSyncPause = configuration.quietTime
        }
        return flush(now)
    }

    /// The time when the next `.tick` is due at the latest.
    package var nextDeadline: Duration {
        var next = min(nextRejoin, nextHousekeeping, nextSuspicion)
        if !hasLeft {
            next = min(next, nextSync, probe?.nextDeadline ?? nextProbe)
            if mustExceed != nil, pendingRecord == nil { next = min(next, recordNotBefore) }
        }
        if let nextGossip { next = min(next, nextGossip) }
        if let leaveDeadline, !hasDeparted { next = min(next, leaveDeadline) }
        for relay in relays { next = min(next, relay.nextDeadline) }
        return next
    }

    private mutating func runTimers(_ now: Duration) {
        if !hasLeft {
            runProbes(now)
            if now >= nextSync { startSync(now) }
            if now >= nextRejoin { rejoin(now) }
            if mustExceed != nil, pendingRecord == nil, now >= recordNotBefore { raiseIncarnation(now) }
        } else if now >= nextRejoin {
            nextRejoin = now + configuration.rejoinInterval
        }
        runRelays(now)
        if now >= nextSuspicion { endSuspicions(now) }
        if let due = nextGossip, now >= due { gossip(now) }
        if let leaveDeadline, !hasDeparted, now >= leaveDeadline || (hasLeft && queue.isEmpty) {
            hasDeparted = true
            output.directives.append(.departed)
        }
        if now >= nextHousekeeping { housekeep(now) }
    }

    // MARK: - Asking

    /// Whether this node has said goodbye.
    package var hasLeft: Bool { table[0]?.state == .left }

    /// A member by name, this node included.
    package func member(_ name: NodeName) -> Member? { table.find(name).flatMap { member(at: $0) } }

    /// All members, this node included, ordered by name.
    package var members: [Member] {
        table.slots.indices.compactMap { member(at: $0) }.sorted { $0.record.name < $1.record.name }
    }

    /// The live members with a budget for retention, ordered by name.
    package var holders: [NodeRecord] {
        table.slots.indices.compactMap { slot -> NodeRecord? in
            guard let member = member(at: slot), member.record.retainBytes > 0 else { return nil }
            return member.state == .alive || member.state == .suspect ? member.record : nil
        }.sorted { $0.name < $1.name }
    }

    /// The addresses that members give for themselves, in no order.
    package var addresses: [String] { table.slots.compactMap { $0?.record.address } }

    /// Whether a record could change anything here. Ask this before verifying its signature, which costs a hundred
    /// times as much.
    package func isNews(_ record: NodeRecord, from teller: NodeName) -> Bool {
        if record.name == own.name {
            return teller == own.name
                ? isOfAnotherProcess(record) : record.incarnation >= own.incarnation && record != own
        }
        guard let slot = table.find(record.name), let known = table[slot]?.record else { return !record.hasLeft }
        // A member that has forgotten its own newer record is told of it.
        return record.incarnation > known.incarnation || record.incarnation < known.incarnation && teller == record.name
    }

    /// Members by state, this node included.
    package var counts: (alive: Int, suspect: Int, dead: Int, left: Int) { table.counts }

    /// A digest that is equal on two nodes that know the same living members.
    package var digest: UInt64 { table.root }

    func member(at slot: Int) -> Member? {
        table[slot].map { entry in
            Member(
                record: entry.record, state: entry.state, since: .milliseconds(entry.sinceMilliseconds),
                roundTrip: entry.roundTripMicroseconds == 0 ? nil : .microseconds(Int64(entry.roundTripMicroseconds)))
        }
    }

    // MARK: - Shared by the parts

    func isLive(_ slot: Int) -> Bool { table[slot]?.isLive ?? false }

    mutating func emitChange(_ slot: Int) {
        if let member = member(at: slot) { output.directives.append(.changed(member)) }
    }

    /// Number of times that a piece of news is sent.
    var sendLimit: Int {
        max(1, Int((configuration.retransmission * Logarithm.base10(table.liveCount + 1)).rounded(.up)))
    }

    /// Queues news and schedules its sending. Old news came on request, so its sender and most other members have known
    /// it for a while. It is sent only twice, which still reaches all members if few of them had it.
    mutating func broadcast(_ subject: BroadcastQueue.Subject, isOldNews: Bool = false, now: Duration) {
        queue.add(subject, sent: isOldNews ? max(0, sendLimit - 2) : 0)
        guard nextGossip == nil, table.liveCount > 1 || hasLeft else { return }
        nextGossip = max(now + configuration.gossipDelay, lastGossip + configuration.gossipInterval)
    }

    /// A random living member, except this node and `excluded`.
    mutating func randomMember(except excluded: [Int] = [], where isWanted: (MemberTable.Entry) -> Bool = \.isLive)
        -> Int?
    {
        let count = table.slots.count
        guard count > 1 else { return nil }
        for _ in 0..<8 {
            let slot = Int.random(in: 1..<count, using: &random)
            if let entry = table[slot], isWanted(entry), !excluded.contains(slot) { return slot }
        }
        let start = Int.random(in: 1..<count, using: &random)
        for step in 0..<count {
            let slot = (start + step) % count
            if slot != 0, let entry = table[slot], isWanted(entry), !excluded.contains(slot) { return slot }
        }
        return nil
    }

    /// A random time around `interval`, 20 % more or less.
    mutating func jittered(_ interval: Duration) -> Duration {
        interval * Double.random(in: 0.8..<1.2, using: &random)
    }

    private mutating func housekeep(_ now: Duration) {
        nextHousekeeping = now + Self.housekeepingInterval
        guard table.counts.dead + table.counts.left > 0 else { return }
        let limit = (now - configuration.forgetAfter).milliseconds
        let gone = table.slots.indices.filter { slot in
            guard slot != 0, let entry = table[slot] else { return false }
            return !entry.isLive && entry.sinceMilliseconds < limit
        }
        forget(gone)
    }

    /// Forgets some members that are gone, to make room. Those that left go first, then the dead ones, and the earliest
    /// first in each group. A rolling update may give every node a new name.
    mutating func makeRoom() {
        guard table.counts.dead + table.counts.left > 0 else { return }
        let departed = table.slots.indices.compactMap { slot -> (order: Int, since: Int64, slot: Int)? in
            guard slot != 0, let entry = table[slot], !entry.isLive else { return nil }
            return (entry.state == .left ? 0 : 1, entry.sinceMilliseconds, slot)
        }
        // Many are forgotten at once, since this rebuilds the table's index.
        forget(departed.sorted { $0 < $1 }.prefix(max(1, configuration.maxMembers / 16)).map(\.slot))
    }

    private mutating func forget(_ gone: [Int]) {
        guard !gone.isEmpty else { return }
        for slot in gone {
            guard let name = table[slot]?.record.name else { continue }
            queue.remove(slot)
            output.directives.append(.forgotten(name))
        }
        table.remove(gone)
        partners.removeAll { gone.contains($0) }
        urgent.removeAll { gone.contains($0) }
        relays.removeAll { gone.contains($0.target) }
        if let probe, gone.contains(probe.target) { self.probe = nil }
    }
}

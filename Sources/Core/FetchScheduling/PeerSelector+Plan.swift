import ChunkCore
import Gossip

extension PeerSelector {
    /// The peers to ask for one chunk, best first. After them comes the registry.
    package struct Plan: Equatable, Sendable {
        /// The sources to ask first. All are `.peer`.
        package var sources: [FetchSource] = []
        /// The sources to ask only when the registry fails or takes long. All are `.peer`.
        package var lastResort: [FetchSource] = []
        package var hedgeAfter: Duration?
        package var again: Duration?
        /// The time that a node which fetches the chunk itself may take, chunk by chunk.
        package var wait = Duration.zero
        /// See `LocatedChunk.expectsPeer`.
        package var expectsPeer: Bool = false
        /// See `LocatedChunk.downloaders`.
        var downloaders: Int = 0
        /// See `LocatedChunk.slowdown`.
        var slowdown: Int = 1
        /// Whether there are nodes above this one that are not asked to fetch, because they are busy or are asked for
        /// chunks that they have. They come between the peers to ask and the registry.
        var isBelowOthers = false
        /// Replaces `again` for chunks without a reader: the time until a peer that has them may be asked again.
        var supplierReturns: Duration?

        /// Makes a plan without peers.
        package init() {}

        /// Drops the peers that would have to download the chunk.
        package mutating func keepOnlySuppliers() {
            sources = sources.filter { !$0.isParent } + lastResort
            lastResort = []
        }

        /// The sources of a chunk: copies on this node, then the peers, then the registry.
        package func located(_ key: ChunkKey, locals: [FetchSource] = []) -> LocatedChunk {
            LocatedChunk(
                key, locals + sources + [.registry] + lastResort, hedgeAfter: hedgeAfter,
                again: locals.isEmpty ? again : nil, wait: wait, expectsPeer: expectsPeer, downloaders: downloaders,
                slowdown: slowdown)
        }
    }

    /// Plans for chunks of one blob, one per chunk, in order. For chunks of one segment the same peers are asked, so
    /// that the chunks travel together.
    /// - Parameter part: chunks with different values may be on different suppliers, and are planned separately.
    package mutating func plan(
        _ chunks: [(chunk: Int, rank: FetchRank)], of blob: WireID, layout: BlobLayout, index: ContentIndex,
        now: Duration, part: (_ chunk: Int) -> Int = { _ in 0 }
    ) -> [Plan] {
        var plans: [Plan] = []
        plans.reserveCapacity(chunks.count)
        /// Bytes assigned to peers by earlier runs of this call.
        var planned: [NodeName: Int] = [:]
        var at = 0
        while at < chunks.count {
            let segment = layout.segment(of: chunks[at].chunk)
            var end = at
            var bytes = 0
            while end < chunks.count, layout.segment(of: chunks[end].chunk) == segment,
                part(chunks[end].chunk) == part(chunks[at].chunk)
            {
                bytes += layout.index[chunks[end].chunk].size
                end += 1
            }
            let run = Item(
                blob: blob, segment: segment, chunk: chunks[at].chunk, chunkCount: layout.index.count, bytes: bytes)
            var plan = plan(run, planned, index, now)
            // The registry would send all of a stream, so even a reader waits for a peer that is briefly unavailable.
            if layout.isStream { plan.again = plan.again ?? plan.supplierReturns }
            if let first = plan.sources.first?.peer { planned[first, default: 0] += bytes }
            var before = 0
            for (chunk, rank) in chunks[at..<end] {
                plans.append(timed(plan, rank, before))
                before += layout.index[chunk].size
            }
            at = end
        }
        return plans
    }

    /// What peers are chosen for: chunks of one segment that are wanted together, or the object of a `PeerSearch`.
    struct Item {
        let blob: WireID
        let segment: UInt64
        /// The first chunk, which stands for all of them.
        let chunk: Int
        let chunkCount: Int
        let bytes: Int
    }

    private mutating func plan(
        _ run: Item, _ planned: [NodeName: Int], _ index: ContentIndex, _ now: Duration
    ) -> Plan {
        var plan = Plan()
        let above = above(run, index, now)
        let known = notes[.init(blob: run.blob, segment: run.segment)] ?? SegmentNotes()
        let free = above.filter { !known.isBusy($0, now) }
        let isWary: Bool = isWary
        let suppliers = suppliers(of: run, index, now, planned: planned) { !isWary || isProven($0) }
        // An unknown peer is better than none, but comes after the registry: all nodes below this one would pay for a
        // liar here.
        if isWary, suppliers.isEmpty, above.isEmpty {
            let others = self.suppliers(of: run, index, now, planned: planned).filter {
                $0.probability >= limits.likely
            }
            plan.lastResort = others.prefix(limits.candidates).map { .peer($0.node, fetch: false) }
        }
        var certain = suppliers.filter { $0.probability >= limits.certain }
        if free.isEmpty, certain.isEmpty {
            certain = suppliers.filter { $0.probability >= limits.likely }
        }
        let chosen = trusted(certain).prefix(limits.candidates).map(\.node)
        if !chosen.isEmpty { plan.downloaders = index.downloaders(of: run.blob, besides: own) }
        // List no peer twice. A peer that refuses a chunk it holds will not fetch it for us either.
        let climbs = free.filter { !chosen.contains($0) }
        plan.sources = chosen.map { .peer($0, fetch: false) }
        plan.sources += climbs.prefix(limits.candidates).map { .peer($0, fetch: true) }
        if plan.sources.isEmpty, !above.isEmpty, let next = known.nextFree(now) { plan.again = next - now }
        if plan.sources.isEmpty, plan.again == nil { plan.supplierReturns = supplierReturns(run, known, index, now) }
        // A starved peer is briefly busy so often that readers wait for it too.
        if plan.supplierReturns != nil {
            plan.again = supplierReturns(run, known, index, now) { slowdown(of: $0, now: now) > 1 }
        }
        if !free.isEmpty { plan.wait = limits.wait }
        plan.isBelowOthers = climbs.count < above.count
        let trickling = plan.sources.filter { source in source.peer.map { trickles($0, now) } == true }
        plan.sources.removeAll(where: trickling.contains)
        plan.lastResort += trickling
        if let first: NodeName = plan.sources.first?.peer { plan.slowdown = slowdown(of: first, now: now) }
        addReserves(to: &plan, run, known, index, now, chosen: chosen)
        return plan
    }

    /// Peers that refuse connections have cost no time, and say nothing about the others: their zone may be gone.
    private var isWary: Bool {
        guard troubled.count >= limits.wary else { return false }
        let costly: Int = troubled.count { name in
            peers[name].map { $0.quarantine != nil || $0.backOffSpan >= limits.stallBackOff } == true
        }
        return costly >= limits.wary
    }

    /// The time until a peer with the chunk is back from a short interruption: it is busy, or has failed once. Without
    /// this wait, one refused request would send the whole read-ahead window to the registry.
    private func supplierReturns(
        _ run: Item, _ known: SegmentNotes, _ index: ContentIndex, _ now: Duration,
        where isAllowed: (NodeName) -> Bool = { _ in true }
    ) -> Duration? {
        func end(_ name: NodeName) -> Duration? {
            guard let record = peers[name], !record.isQuarantined(now), now >= record.tricklesUntil else { return nil }
            if now < record.backOffUntil {
                if isSuspect(name, now: now) { return now + limits.minBusy }
                return record.backOffSpan <= limits.firstBackOff ? record.backOffUntil : nil
            }
            let slowdown: Int = slowdown(of: name, now: now)
            guard isProven(name) || slowdown > 1 else { return nil }
            return known.endOfBusy(name, timeout: limits.busyPatience * slowdown, now)
        }
        let suppliers: [ContentIndex.Supplier] = index.suppliers(
            ofChunk: run.chunk, of: run.chunkCount, in: run.blob, for: own, now: now,
            where: { isAllowed($0) && end($0) != nil })
        return suppliers.filter { $0.probability >= limits.certain }.compactMap { end($0.node) }.min().map { $0 - now }
    }

    /// Adds the peers that may have the chunk although they were not chosen, and says whether one is worth waiting for.
    /// A back-off only decides the order: a read must not fail while such a peer has its chunk.
    private func addReserves(
        to plan: inout Plan, _ run: Item, _ known: SegmentNotes, _ index: ContentIndex, _ now: Duration,
        chosen: [NodeName]
    ) {
        func isWilling(_ name: NodeName) -> Bool {
            peers[name].map { !$0.isQuarantined(now) && !$0.isRefusing } ?? true
        }
        func mayHave(_ name: NodeName) -> Bool {
            isWilling(name) && !outlook.isAbsent(name, run.blob, segment: run.segment, now: now)
        }
        plan.expectsPeer = chosen.contains(where: mayHave)
        // Chosen peers that fail go into back-off, and the next plan has the reserves.
        guard !plan.expectsPeer else { return }
        // A peer that disowned the blob may be restarting.
        let reserves: [ContentIndex.Supplier] = index.suppliers(
            ofChunk: run.chunk, of: run.chunkCount, in: run.blob, for: own, now: now,
            where: { mayHave($0) || isWilling($0) && outlook.isDisowned(run.blob, by: $0, now: now) })
        let departed: [NodeName] = outlook.departed(
            chunk: run.chunk, of: run.chunkCount, in: run.blob, atLeast: limits.likely, now: now)
        plan.expectsPeer =
            reserves.contains { $0.probability >= limits.likely && mayHave($0.node) }
            || departed.contains(where: isWilling)
        let listed: [NodeName] = (plan.sources + plan.lastResort).compactMap(\.peer)
        let room: Int = max(0, limits.candidates - plan.lastResort.count)
        // The peer that was asked longest ago comes first, so that all get their turn.
        func order(_ name: NodeName) -> (Duration, NodeName) { (peers[name]?.lastUse ?? .zero, name) }
        let others: [NodeName] = reserves.map(\.node).filter { !listed.contains($0) && known.mayServe($0, now) }
        plan.lastResort += others.sorted { order($0) < order($1) }.prefix(room).map {
            .peer($0, fetch: false)
        }
    }

    private func trickles(_ peer: NodeName, _ now: Duration) -> Bool { now < peers[peer]?.tricklesUntil ?? .zero }

    /// Removes all peers that never gave anything, except one. So if that one gives nothing, the next peer to be asked
    /// has given something before. The one that stays is the first of those with the fewest failures, since in a
    /// partition many quick peers are gone.
    private func trusted(_ suppliers: [ContentIndex.Supplier]) -> [ContentIndex.Supplier] {
        func failures(_ supplier: ContentIndex.Supplier) -> Int { peers[supplier.node]?.failures ?? 0 }
        let strangers = suppliers.filter { !isProven($0.node) }
        let fewest = strangers.map(failures).min()
        let stranger = strangers.first { failures($0) == fewest }
        return suppliers.filter { isProven($0.node) || $0 == stranger }
    }

    /// Whether the peer has given something.
    func isProven(_ peer: NodeName) -> Bool { (peers[peer]?.bytesServed ?? 0) > 0 }

    /// The usable nodes above this one in the item's tree, nearest first. All versions must agree on this tree.
    func ancestors(
        of item: Item, _ index: ContentIndex, _ now: Duration, where isAllowed: (NodeName) -> Bool = { _ in true }
    ) -> [NodeName] {
        index.above(own, item.blob, segment: item.segment, fanOut: limits.fanOut) {
            isUsable($0, now: now) && !outlook.isDisowned(item.blob, by: $0, now: now) && isAllowed($0)
        }
    }

    /// The ancestors that were not passed over. The result is kept until a node joins or leaves.
    private mutating func above(_ run: Item, _ index: ContentIndex, _ now: Duration) -> [NodeName] {
        let interest = index.interestVersion(of: run.blob)
        let known = notes[.init(blob: run.blob, segment: run.segment)]
        if let path = known?.path, path.interest == interest, path.troubles == troubles,
            path.nodes.allSatisfy({ isUsable($0, now: now) })
        {
            return path.nodes
        }
        let nodes = ancestors(of: run, index, now) { known?.isPassed($0, now) != true }
        let current = troubles
        note(run.blob, run.segment, now) { $0.path = (nodes, interest, current) }
        return nodes
    }

    /// The peers that have the chunk, sorted by the expected time. Only differences by a factor of two count. Between
    /// equal peers a hash decides. Otherwise a small difference would send all nodes to the same peer.
    func suppliers(
        of run: Item, _ index: ContentIndex, _ now: Duration, planned: [NodeName: Int] = [:],
        where isAllowed: (NodeName) -> Bool = { _ in true }
    ) -> [ContentIndex.Supplier] {
        let known: SegmentNotes = notes[.init(blob: run.blob, segment: run.segment)] ?? SegmentNotes()
        func mayBeAsked(_ name: NodeName) -> Bool {
            isUsable(name, now: now) && known.mayServe(name, now) && !outlook.isDisowned(run.blob, by: name, now: now)
                && isAllowed(name)
        }
        var candidates = index.suppliers(
            ofChunk: run.chunk, of: run.chunkCount, in: run.blob, for: own, now: now, where: mayBeAsked)
        for hint in known.hinted(now)
        where index.isLive(hint) && mayBeAsked(hint) && !candidates.contains(where: { $0.node == hint }) {
            candidates.append(.init(node: hint, probability: 0.9, isSameZone: index.isSameZone(hint, own)))
        }
        let key = Rendezvous.key(run.blob, segment: run.segment)
        let costs = candidates.map { supplier -> (cost: Int, order: UInt64, supplier: ContentIndex.Supplier) in
            let record = peers[supplier.node] ?? PeerRecord(limits)
            var time = record.expectedTime(bytes: run.bytes + planned[supplier.node, default: 0])
            time /= max(0.01, supplier.probability)
            if !supplier.isSameZone { time *= limits.zoneFactor }
            let order = Rendezvous.score(Rendezvous.hash(of: supplier.node) ^ ownHash, key)
            return (now < record.tricklesUntil ? .max : Self.octave(time), order, supplier)
        }
        return costs.sorted { ($0.cost, $0.order, $0.supplier.node) < ($1.cost, $1.order, $1.supplier.node) }.map(
            \.supplier)
    }

    /// The number of binary digits of a time in microseconds.
    private static func octave(_ seconds: Double) -> Int {
        let micros = UInt64(min(max(0, seconds * 1e6), 1e15))
        return UInt64.bitWidth - micros.leadingZeroBitCount
    }

    /// Adds the times that depend on the rank: the wait for a supplier, or for a reader's chunk the time after which the
    /// next source is asked as well. `before` bytes come first.
    private func timed(_ plan: Plan, _ rank: FetchRank, _ before: Int) -> Plan {
        var plan = plan
        if rank > .relayed { plan.again = plan.again ?? plan.supplierReturns }
        guard rank == .demand, case .peer(let name, let fetch) = plan.sources.first else { return plan }
        // The second source would be the registry, and all nodes below a slow one would ask it.
        if plan.sources.count == 1, plan.isBelowOthers { return plan }
        let record = peers[name] ?? PeerRecord(limits)
        let first = Duration.seconds(fetch ? climb.p95 : record.firstByte.p95)
        let transfer = Duration.seconds(2 * Double(before + record.inFlight) / max(1, record.throughput))
        let least: Duration =
            fetch ? limits.minFetchHedge : plan.sources.count == 1 ? limits.minRegistryHedge : limits.minHedge
        plan.hedgeAfter = min(max(first, least), limits.maxHedge)
        plan.hedgeAfter? += min(transfer, limits.maxHedge)
        // Another peer costs the registry nothing, and is asked as early as ever.
        if plan.sources.count == 1 { plan.hedgeAfter? *= plan.slowdown }
        return plan
    }
}

extension BlobLayout {
    /// The rendezvous segment of a chunk.
    /// A stream is one segment, since the node that fetches any part of it reads all.
    package func segment(of chunk: Int) -> UInt64 {
        isStream ? 0 : Rendezvous.segment(ofRawOffset: index[chunk].range.lowerBound)
    }
}

// MARK: - Reports on peers

extension PeerSelector {
    /// One peer as `chunkctl peers` shows it.
    package struct Status: Equatable, Sendable {
        package let peer: NodeName
        /// Time to its first byte.
        package let roundTrip: Duration
        /// Bytes per second.
        package let throughput: Double
        package let bytesInFlight: Int
        package let requests: UInt64
        package let failed: UInt64
        /// From 1 for a good peer to 0 for one that is not asked.
        package let score: Double
        package let backOff: Duration?
        package let quarantineReason: String?
        package let quarantine: Duration?
        package let dropsLargePackets: Bool
        /// Its bytes per second, if readers have lately left it for the registry.
        package let outrunRate: Double?
        package let outrunAt: Duration?
    }

    /// Notes that a download has left a slow peer for the registry. It influences no plan.
    package mutating func noteOutrun(_ peer: NodeName, rate: Double, now: Duration) {
        change(peer, now) { $0.outrun = (rate, now) }
    }

    /// Forgets that a peer was slow once it sends much faster. A short response may be a burst.
    package mutating func noteSent(_ wireBytes: Int, in time: Duration, by peer: NodeName) {
        guard let slow: Double = peers[peer]?.outrun?.rate, wireBytes >= 1 << 19,
            Double(wireBytes) >= 4 * slow * (time / .seconds(1))
        else { return }
        peers[peer]?.outrun = nil
    }

    /// The experience with a peer; nil when there is none.
    package func status(of peer: NodeName, now: Duration) -> Status? {
        guard let record = peers[peer] else { return nil }
        let quarantine = record.quarantine.flatMap { now < $0.until ? $0 : nil }
        // The expected time for a segment from an unknown peer, divided by this peer's. It is 1 for a peer that is as
        // good as expected or better.
        let guess = PeerRecord(limits).expectedTime(bytes: Int(Rendezvous.segmentBytes))
        let score = min(1, guess / max(1e-9, record.expectedTime(bytes: Int(Rendezvous.segmentBytes))))
        return Status(
            peer: peer, roundTrip: .seconds(record.firstByte.mean), throughput: record.throughput,
            bytesInFlight: record.inFlight, requests: record.requests,
            failed: record.failed, score: record.isUsable(now) ? score : 0,
            backOff: now < record.backOffUntil ? record.backOffUntil - now : nil,
            quarantineReason: quarantine?.reason, quarantine: quarantine.map { $0.until - now },
            dropsLargePackets: probes[peer]?.onlySmall ?? 0 >= 2,
            outrunRate: record.outrun.flatMap { now - $0.at < limits.maxBackOff ? $0.rate : nil },
            outrunAt: record.outrun?.at)
    }
}

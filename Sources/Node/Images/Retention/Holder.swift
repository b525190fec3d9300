import Catalogue
import ChunkCore
import Cluster
import Concurrency
import Eviction
import Fetching
import Foundation
import Gossip
import ImageState
import LinuxSystem
import RegistryClient
import RetentionPlan
import Settings

/// The shell around `RetentionPlanner`: it reads this node's share from the gate, and carries out each plan.
@ImageActor
final class Holder {
    /// A layer of an offered image that is open here.
    private struct Layer {
        let key: BlobKey
        let description: RetentionOffer.Layer
        var info: GateProtocol.BlobInfo
        /// One bit for each segment whose chunks are all resident.
        var complete: UInt64 = 0
        var images: [Digest] = []
        /// The bytes beyond the share that this node's own use has left.
        var excess: UInt64 = 0
        /// Whether one of this node's own images has it.
        var isOwn: Bool = false
    }

    private static let planInterval: (least: Duration, most: Duration) = (.milliseconds(250), .seconds(2))
    /// Limits of the work between two plans, each of which also measures the disk.
    private static let round: (bytes: Int, time: Duration) = (256 << 20, .seconds(3))
    private static let repairStep: Int = 32 << 20
    private static let copyTimeout: Duration = .seconds(20)
    private static let restoreTimeout: Duration = .seconds(60)
    /// Time after an offer in which the other holders' inventories may still change the plan.
    private static let convergenceTime: Duration = .seconds(5)
    /// Time until peers are asked again for a layer of which they had nothing to give, unless it is offered again.
    private static let retryInterval: Duration = .seconds(10)
    /// A holder that has failed this often to open what others hold leaves its share to them.
    private static let maxFailures: Int = 3

    let budget: UInt64
    let images: HeldImages
    /// The larger of the share of this node's own layers and the rest, each of which may fill the budget.
    private(set) var usedBytes: UInt64 = 0
    /// The budget, or less if the disk lacks the room.
    private(set) var usableBytes: UInt64?
    private(set) var inventory: Inventory?
    private(set) var isHandedOver: Bool = false
    var isDraining: Bool = false { didSet { images.changes.wake() } }
    /// Whether it waits for other holders' inventories to free room.
    var awaitsTurn: Bool { isThinning || usedBytes > budget && !trimmer.images.isEmpty }
    private var isThinning: Bool = false
    private let listing: GateListing
    private let opener: ImageOpener
    private let peers: RetentionPeers
    private var layers: [WireID: Layer] = [:]
    /// The part of `usedBytes` that is metadata.
    private var overhead: UInt64 = 0
    /// The bytes that only retention takes, without the layers' excess.
    private var shareBytes: UInt64 = 0
    private var trimmer = ExcessTrimmer()
    private var measuredAt: ContinuousClock.Instant = .now
    private var others: [NodeName: (inventory: Inventory, requestedAt: Duration)] = [:]
    /// When each layer last had nothing to copy.
    private var exhaustedAt: [WireID: ContinuousClock.Instant] = [:]
    private var table: ImageTable { opener.table }

    nonisolated init(
        _ opener: ImageOpener, _ peers: RetentionPeers, _ settings: AgentSettings
    ) {
        self.opener = opener
        self.peers = peers
        listing = GateListing(opener)
        budget = settings.cluster.retainBytes
        images = HeldImages(
            RetentionOpener(opener: opener, entruster: ImageEntruster(opener, peers, settings)), peers,
            path: RetentionLedger.path(in: settings), hasIndexer: settings.indexer.address != nil)
    }

    func answer(_ request: RetentionRequest, from peer: NodeName) -> RetentionReply {
        for offer in request.offers { images.take(offer, from: peer) }
        images.expectIndexes(of: request.indexing ?? [])
        var reply = RetentionReply()
        for image in request.images + request.offers.map(\.manifest) {
            reply.states[image.hex] = images.obstacle(to: image)?.rawValue ?? RetentionReply.held
        }
        guard let all: Inventory = inventory else { return reply }
        if let ids: [Digest] = request.layers {
            var part: [Holding] = ids.compactMap { all[WireID($0)] }
            // The hash of a name would confirm a guess.
            for number in part.indices { part[number].layer.repository = 0 }
            reply.inventory = Data(Inventory(budget: all.budget, isDraining: all.isDraining, holdings: part).encoded)
        } else if peers.holders().contains(where: { $0.name == peer }) {
            reply.inventory = Data(all.encoded)
        }
        return reply
    }

    func receive(_ inventory: Inventory, from name: NodeName, requestedAt: Duration) {
        if others[name]?.inventory != inventory { images.changes.wake() }
        others[name] = (inventory, requestedAt)
    }

    /// Runs until it is cancelled.
    func run() async {
        var known: (own: NodeRecord, planner: RetentionPlanner)?
        var wereCertified: Bool = false
        while !Task.isCancelled {
            let seen: UInt64 = images.changes.generation
            let own: NodeRecord = peers.own
            let areCertified: Bool = peers.selection().areCertified
            // Holders without the role would count as absent, and keep their shares for the grace period.
            if areCertified, !wereCertified { known = nil }
            wereCertified = areCertified
            // The name and the zone may become known after the start.
            var planner: RetentionPlanner =
                known.flatMap { $0.own.name == own.name && $0.own.zone == own.zone ? $0.planner : nil }
                ?? RetentionPlanner(
                    name: own.name, zone: own.zone, restored: images.offers.values.flatMap(\.ids),
                    earlierHolders: images.otherHolders, now: peers.now)
            var hasCopied: Bool = false
            if await toleratingAbsence("cannot read the retained data", { try await self.isMeasured() }) == true {
                hasCopied = await step(&planner)
            } else {
                // Other holders must not rely on this one while its gate is unavailable.
                inventory = nil
            }
            known = (own, planner)
            if hasCopied { continue }
            // If it is cancelled, the loop ends.
            try? await Task.sleep(for: Self.planInterval.least)
            await images.changes.wait(after: seen, atMost: Self.planInterval.most)
        }
        await images.stop()
    }

    /// Makes one plan, and carries out its beginning. Returns whether the share has grown.
    private func step(_ planner: inout RetentionPlanner) async -> Bool {
        let start: ContinuousClock.Instant = .now
        let room: UInt64 = await opener.space.roomForRetention()
        let members: [NodeRecord] = peers.holders()
        planner.setMembers(members.compactMap(RetentionHolder.init), now: peers.now)
        others = others.filter { name, _ in members.contains { $0.name == name } }
        for (name, other) in others { planner.receive(other.inventory, from: name, requestedAt: other.requestedAt) }
        let usable: UInt64 = min(budget, usedBytes + room)
        usableBytes = usable
        trimmer.choose(
            among: layers.map { ExcessTrimmer.Layer(id: $0, images: $1.images, excess: $1.excess) },
            overrun: usedBytes - min(usedBytes, budget), isDiskFull: room == 0, now: peers.now,
            hasOtherCopy: hasOtherCopy)
        let recopied: Set<WireID> = trimmer.layers
        let (holdings, listed): ([Holding], [RetainedImage]) = listings(planner, holders: Set(members.map(\.name)))
        // The plan sees only whole segments. The rest counts once it takes the share beyond the budget.
        let own = Set(layers.filter(\.value.isOwn).keys)
        let charged: [Holding] = holdings.filter { !own.contains($0.layer.id) }
        let unseen: UInt64 = shareBytes > budget ? charged.reduce(shareBytes) { $0 - min($0, $1.heldBytes) } : overhead
        let actions: RetentionActions = await Self.plan(
            &planner, holdings, listed, recopied, own: own, budget: usable - min(usable, unseen),
            isDraining: isDraining, now: peers.now)
        inventory = planner.inventory
        images.otherHolders = planner.otherHolders
        isHandedOver = actions.isHandedOver
        isThinning = actions.isThinning
        let mayTrim: Bool = recopied.allSatisfy {
            actions.surplus.contains($0) || inventory?[$0]?.held.isEmpty != false
        }
        await changeImages(actions, mayOpen: room > 0 && !isDraining)
        if mayTrim || trimmer.isOverdue { await images.reopen(Array(trimmer.images)) }
        await images.update(hasRoom: room > 0 && !isDraining)
        // On a full disk, the kubelet evicts pods unless a removal frees its space at once.
        let kept: Set<Digest> = room > 0 ? Set(images.offers.keys) : []
        // The ledger must know whatever the gate keeps while this process is away.
        if exchange(&opener.evictor.kept.shares, with: kept) != kept { await images.save() }
        await opener.evictor.kept.sendToGate()
        let hasCopied: Bool = await copy(
            actions.downloads, within: min(room, budget - min(budget, shareBytes)), &planner)
        noteFinishedImages(actions, plannedAt: start)
        await images.save()
        return hasCopied
    }

    /// It runs outside the actor, on which mounts depend.
    private nonisolated static func plan(
        _ planner: inout RetentionPlanner, _ holdings: [Holding], _ images: [RetainedImage], _ recopied: Set<WireID>,
        own: Set<WireID>, budget: UInt64, isDraining: Bool, now: Duration
    ) async -> RetentionActions {
        planner.plan(
            holdings: holdings, images: images, recopied: recopied, own: own, budget: budget, isDraining: isDraining,
            now: now)
    }

    // MARK: - The share on disk

    /// Updates `layers` and `usedBytes`. False until the gate's images have been restored.
    private func isMeasured() async throws -> Bool {
        let gate: GateClient = opener.dependencies.gate
        guard table.isComplete, let connection = gate.current else { return false }
        let open: [Digest] = Array(images.offers.keys)
        let listed: [Digest: GateProtocol.ImageInfo] = try await listing.images().reduce(into: [:]) {
            $0[$1.manifest] = $1
        }
        var found: [WireID: Layer] = [:]
        var isPartial: Bool = false
        for info in open.compactMap({ listed[$0] }) {
            let keys: [BlobKey] = table.states[info.manifest]?.keys ?? []
            if keys.isEmpty { isPartial = true }
            for (key, blob) in zip(keys, info.blobs) where key.blob == blob.digest && blob.chunkCount > 0 {
                let description = RetentionOffer.Layer(key, blob)
                found[WireID(description.id), default: Layer(key: key, description: description, info: blob)].images
                    .append(info.manifest)
            }
        }
        // An image that cannot be restored must not stop all others.
        if !isPartial { measuredAt = .now }
        guard !isPartial || measuredAt + Self.restoreTimeout < .now else { return false }
        for (id, layer) in found where layer.info.residentCount > 0 {
            if let old = layers[id], old.info == layer.info {
                found[id]?.complete = old.complete
            } else {
                let bits: [UInt8] = try await gate.residency(layer.info.handle, on: connection)
                found[id]?.complete = layer.description.segments.complete(in: bits)
            }
        }
        guard table.isComplete, gate.current === connection else { return false }
        layers = found
        images.claims = images.claims.filter { found[WireID($0.key)] != nil }
        exhaustedAt = exhaustedAt.filter { found[$0.key] != nil }
        overhead = table.retained.reduce(0) { $0 + (listed[$1]?.bootstrapSize ?? 0) }
        usedBytes = overhead
        var ownBytes: UInt64 = 0
        for (id, layer) in found {
            let segments: RetentionSegments = layer.description.segments
            let claims: UInt64 = images.claims[layer.description.id, default: 0]
            let claimed: UInt64 = layer.info.rawSize * UInt64(claims.nonzeroBitCount) / UInt64(segments.count)
            guard table.states.images(with: layer.key).allSatisfy(table.retained.contains) else {
                ownBytes += min(claimed, layer.info.residentBytes)
                layers[id]?.isOwn = true
                continue
            }
            usedBytes += layer.info.residentBytes
            // Segments differ in size, so only the number of chunks shows whether there is more than the share.
            let chunks: Int = (0..<segments.count).filter { claims >> $0 & 1 == 1 }
                .reduce(0) { $0 + segments.chunks(of: $1).count }
            if layer.info.residentCount > chunks {
                layers[id]?.excess = layer.info.residentBytes - min(claimed, layer.info.residentBytes)
            }
        }
        shareBytes = layers.values.reduce(usedBytes) { $0 - $1.excess }
        usedBytes = max(usedBytes, ownBytes)
        return true
    }

    /// The layers and images that take part in the plan.
    private func listings(_ planner: RetentionPlanner, holders: Set<NodeName>) -> ([Holding], [RetainedImage]) {
        updateSuppliers()
        var listed: [RetainedImage] = []
        var all: [WireID: Holding] = [:]
        let isListedElsewhere: (WireID) -> Bool = { [others] id in
            others.values.contains { $0.inventory[id]?.isRefused == false }
        }
        for entry in images.entries.values.sorted(by: {
            ($0.offer.lastUsed, $0.repository) < ($1.offer.lastUsed, $1.repository)
        }) {
            let isRefused: Bool =
                entry.obstacle == .unauthorized || entry.obstacle == .unshared
                || entry.failures >= Self.maxFailures * (entry.obstacle == .noIndex ? 2 : 1)
                    && entry.offer.ids.allSatisfy(
                        entry.obstacle == .noIndex ? planner.isHeldElsewhere : isListedElsewhere)
            // An image that may never be opened must displace nothing.
            guard isRefused || entry.isVerified else { continue }
            var image = RetainedImage(entry)
            images.suppliers.annotate(&image, holders: holders)
            if !isRefused { listed.append(image) }
            for layer in entry.offer.layers {
                let id = WireID(layer.id)
                if isRefused, all[id] != nil { continue }
                let held: UInt64 = isRefused ? 0 : images.claims[layer.id, default: 0] & (layers[id]?.complete ?? 0)
                all[id] = Holding(
                    layer: RetainedLayer(
                        id: id, repository: isRefused ? 0 : image.repository, bytes: layer.bytes,
                        segmentCount: layer.segments.count, lastUsed: entry.offer.lastUsed),
                    held: SegmentSet((0..<layer.segments.count).filter { held >> $0 & 1 == 1 }), isRefused: isRefused)
            }
        }
        return (Array(all.values), listed)
    }

    private func updateSuppliers() {
        let own: NodeName = peers.own.name
        let known: [Digest] = Array(images.entries.keys)
        for image in known where table.retained.contains(image) || table.states[image] == nil {
            images.suppliers.withdraw(WireID(image), from: own)
        }
        let interrupted: Set<WireID> = images.suppliers.advance(
            to: peers.now, images: Set(known.map { WireID($0) }), isLive: peers.isLive)
        // A node that vanishes does not report the end of its use.
        for (image, entry) in images.entries where interrupted.contains(WireID(image)) {
            images.entries[image]?.offer.lastUsed = max(entry.offer.lastUsed, UInt64(max(0, WallClock.seconds)))
        }
    }

    // MARK: - Carrying out a plan

    private func hasOtherCopy(_ id: WireID) -> Bool {
        let own: SegmentSet = inventory?[id]?.held ?? SegmentSet()
        return others.values.compactMap { $0.inventory[id]?.held }.reduce(own) { $0.subtracting($1) }.isEmpty
    }

    /// Marks the images to evict, and those to open again.
    private func changeImages(_ actions: RetentionActions, mayOpen: Bool) async {
        for (image, entry) in images.entries {
            if entry.obstacle == nil, actions.evict.contains(WireID(image)) {
                images.entries[image]?.obstacle = .noSpace
            } else if entry.obstacle == .noSpace, mayOpen, actions.open.contains(WireID(image)) {
                images.entries[image]?.obstacle = .copying
            }
        }
        guard !actions.thinned.isEmpty else { return }
        // The node's own images stay, and their data then is its cache.
        images.claims = images.claims.filter { !actions.thinned.contains(WireID($0.key)) }
        await images.reopen(images.entries.keys.filter { actions.reopen.contains(WireID($0)) })
    }

    private func copy(_ downloads: [RetentionActions.Download], within room: UInt64, _ planner: inout RetentionPlanner)
        async -> Bool
    {
        let end: ContinuousClock.Instant = .now + Self.round.time
        var left: Int = min(Self.round.bytes, Int(clamping: room))
        var byLayer: [WireID: [RetentionActions.Download]] = Dictionary(grouping: downloads, by: \.layer)
        var hasCopied: Bool = false
        for id in downloads.map(\.layer) where .now < end && !Task.isCancelled {
            guard let wanted = byLayer.removeValue(forKey: id), let layer = layers[id] else { continue }
            let entries: [HeldImages.Entry] = layer.images.compactMap { images.entries[$0] }.filter {
                $0.obstacle == nil
            }
            let start: ContinuousClock.Instant = .now
            let pause: Duration = entries.contains { $0.changedAt != nil } ? .seconds(1) : Self.retryInterval
            guard !entries.isEmpty, exhaustedAt[id].map({ $0 + pause < start }) ?? true else { continue }
            let claims: UInt64 = images.claims[layer.description.id, default: 0]
            let new: UInt64 = wanted.reduce(0) { $0 | 1 << $1.segment } & ~claims
            images.claims[layer.description.id] = claims | new
            let bytes: Int = await copy(wanted, of: layer, users: entries.flatMap(\.sources), limit: left, &planner)
            left -= min(left, bytes)
            let hasGrown: Bool = bytes > 0 || new & layer.complete != 0
            exhaustedAt[id] = hasGrown ? nil : start
            if hasGrown { hasCopied = true }
            if hasCopied, left < Limits.maxChunkSize { break }
        }
        return hasCopied
    }

    /// Copies what peers have of these segments, and returns its size.
    private func copy(
        _ wanted: [RetentionActions.Download], of layer: Layer, users: [NodeName], limit: Int,
        _ planner: inout RetentionPlanner
    ) async -> Int {
        let segments: RetentionSegments = layer.description.segments
        let sources = Set(users.suffix(4) + wanted.prefix(2).flatMap(\.sources)).subtracting([peers.own.name])
        let repairs = Set(wanted.filter(\.isRepair).map(\.segment))
        var runs: [Range<Int>] = []
        var bytes: (all: Int, repair: Int) = (0, 0)
        for (chunk, size) in await peers.available(
            wanted.flatMap { segments.chunks(of: $0.segment) }, of: layer.key, on: Array(sources))
        {
            guard bytes.all + size <= limit, bytes.repair < Self.repairStep else { break }
            bytes.all += size
            if repairs.contains(segments.segment(of: chunk)) { bytes.repair += size }
            let first: Int = runs.last?.upperBound == chunk ? runs.removeLast().lowerBound : chunk
            runs.append(first..<chunk + 1)
        }
        guard !runs.isEmpty else { return 0 }
        // A cancellation also ends the copy.
        if bytes.repair > 0 { try? await Task.sleep(for: planner.repairDelay(bytes: bytes.repair, now: peers.now)) }
        let download: UInt64 = opener.space.downloads.begin([layer.description.id: UInt64(bytes.all)], isPreheat: true)
        defer {
            opener.space.downloads.end(download)
            peers.announce(layer.key)
        }
        // Readers can hold the job up for any time, and the plan must not become stale. The next one continues it.
        let outcome: BulkJob.Outcome? = try? await withTimeout(Self.copyTimeout) {
            [queue = opener.dependencies.fetchQueue, runs] in
            await queue.retain(runs.map { .init(layer.key, $0) })
        }
        return outcome.map { Int($0.rawBytes) } ?? bytes.all
    }

    /// Notes the images for which nothing more can be done.
    private func noteFinishedImages(_ actions: RetentionActions, plannedAt: ContinuousClock.Instant) {
        var inventories: [NodeName: Inventory] = others.mapValues(\.inventory)
        inventories[peers.own.name] = inventory
        let census = RetentionCensus(inventories)
        let wanted = Set(actions.downloads.map(\.layer))
        for (image, entry) in images.entries where entry.obstacle == nil {
            guard let changedAt = entry.changedAt else { continue }
            let pending: [WireID] = entry.offer.ids.filter(wanted.contains)
            images.entries[image]?.hasAllCopies = pending.isEmpty && census.status(ofAll: entry.offer.ids).isConverged
            if changedAt + Self.convergenceTime < plannedAt,
                pending.allSatisfy({ exhaustedAt[$0].map { $0 > changedAt } == true })
            {
                images.entries[image]?.changedAt = nil
            }
        }
    }
}

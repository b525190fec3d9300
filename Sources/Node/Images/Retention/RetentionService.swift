import ChunkCore
import Cluster
import Concurrency
import Foundation
import Gossip
import ImageState
import LinuxSystem
import RetentionPlan
import Settings
import Synchronization

/// Offers this node's images to the cluster's holders, and follows their progress: docs/internals/formats/cluster.md,
/// "Holders".
@ImageActor
package final class RetentionService {
    private static let tick: Duration = .seconds(1)
    private static let answerTimeout: Duration = .seconds(5)
    /// Intervals between requests to a holder while nothing is being copied.
    private static let idleInterval: (holder: Duration, other: Duration) = (.seconds(10), .seconds(30))
    /// A drain stops waiting after this time without progress.
    private nonisolated static let stallTimeout: Duration = .seconds(120)
    /// The same while no holder is copying. It covers the takeover of a failing holder's share.
    private nonisolated static let idleTimeout: Duration = .seconds(45)

    /// The longest interval between requests while a caller waits, in a cluster of any size.
    private static let awaitedInterval: Duration = .seconds(2)

    /// Whether the holders may learn of private images.
    package private(set) var areHoldersCertified: Bool = false
    /// Nil without a budget.
    let holder: Holder?
    /// Also nil if only other holders are certified.
    private var admitted: Holder?
    private let cluster: ClusterNode
    private let used: UsedImages
    private let entruster: ImageEntruster?
    private let hasIndexer: Bool
    private var hasHolders: Bool = false
    private var offers: [Digest: RetentionOffer] = [:]
    /// The private images that are not offered, for lack of certified holders.
    private var withheld: Set<Digest> = []
    private var contacts: [NodeName: HolderContact] = [:]
    /// What this node has offered to itself, and when.
    private var ownContact = HolderContact(boot: 0)
    private var statuses: [Digest: RetentionProgress] = [:]
    /// The callers that wait for answers.
    private var waiters: Int = 0

    nonisolated init(
        _ opener: ImageOpener, _ cluster: ClusterNode, _ settings: AgentSettings
    ) {
        self.cluster = cluster
        used = UsedImages(opener)
        entruster = ImageEntruster(opener, cluster.retention, settings)
        hasIndexer = settings.indexer.address != nil
        holder = settings.cluster.retainBytes > 0 ? Holder(opener, cluster.retention, settings) : nil
    }

    /// Call it before anything is evicted or served.
    package func restore() async {
        await holder?.images.restore()
        cluster.retention.handler.withLock { [weak self] handler in
            handler = { [weak self] bytes, peer in
                guard let request = try? JSONDecoder().decode(RetentionRequest.self, from: Data(bytes)),
                    request.offers.count <= RetentionRequest.maxImages, request.images.count <= HeldImages.maxImages,
                    let reply: RetentionReply = await self?.answer(request, from: peer)
                else { return nil }
                return tolerating("cannot answer an offer") { Array(try JSONEncoder().encode(reply)) }
            }
        }
    }

    func answer(_ request: RetentionRequest, from peer: NodeName) async -> RetentionReply? {
        // After a restart, offers can arrive before gossip names their sender. A holder's would then be taken for a use,
        // and a user's for those of a node that has left. The sender repeats what gets no answer.
        guard request.offers.isEmpty || cluster.retention.isLive(peer) else { return nil }
        guard let page: RetentionRequest.Page = request.entrust else { return holder?.answer(request, from: peer) }
        return await entruster?.answer(page, with: holder?.images.stored(page.manifest) ?? page.manifest, to: peer)
    }

    /// The references of the images that no holder may keep, and on a holder of those that it may not keep itself.
    package func unauthorizedImages() -> [String] {
        guard hasHolders else { return [] }
        let own: [RetentionOffer] = used.offers.values.filter { statuses[$0.manifest]?.reason == .unauthorized }
        let refused: [RetentionOffer] = (admitted?.images.entries.values.filter { $0.obstacle == .unauthorized } ?? [])
            .map(\.offer).filter { admitted?.images.obstacle(to: $0.manifest) == .unauthorized }
        return Set((own + refused).map { $0.names?.first ?? $0.reference }).sorted()
    }

    /// Runs until it is cancelled.
    package func run() async {
        async let holding: Void? = holder?.run()
        repeat { await update() } while (try? await Task.sleep(for: Self.tick * (hasHolders ? 1 : 2))) != nil
        await holding
    }

    /// Counts an image on this node as used now, and briefly waits for the holders' answers.
    package func request(_ image: Digest) async {
        await update()
        await used.noteUse(of: image)
        if let held = holder?.images, var offer = held.entries[image]?.offer {
            offer.lastUsed = UInt64(max(0, WallClock.seconds))
            held.take(offer, from: cluster.own)
        }
        await awaitAnswers()
    }

    /// Replaces the holders' last answers, which may be outdated.
    private func awaitAnswers() async {
        let start: Duration = cluster.retention.now
        waiters += 1
        defer { waiters -= 1 }
        repeat {
            let areAllNew: Bool = contacts.values.allSatisfy { $0.askedAt ?? .zero >= start }
            await update()
            if areAllNew || offers.isEmpty || cluster.retention.now > start + Self.answerTimeout { return }
        } while (try? await Task.sleep(for: Self.tick / 4)) != nil
    }

    package func progress(of image: Digest) -> RetentionProgress {
        if !hasHolders { return RetentionProgress(reason: .noHolders) }
        return statuses[image] ?? RetentionProgress(reason: .copying)
    }

    /// The references by which nodes have used this holder's images. They are only for diagnostics.
    package func names() -> [Digest: [String]] { holder?.images.offers.compactMapValues(\.names) ?? [:] }

    /// Nil without holders.
    package func summary() -> RetentionSummary? {
        guard hasHolders else { return nil }
        return RetentionSummary(budgetBytes: holder?.budget ?? 0, usedBytes: holder?.usedBytes ?? 0, images: statuses)
    }

    /// Waits until other holders have what this node has, or make no progress.
    /// - Returns: the number of shared images without a complete copy; nil without holders.
    package func drain(progress report: PullProgress) async throws -> Int? {
        waiters += 1
        holder?.isDraining = true
        defer {
            waiters -= 1
            if Task.isCancelled { holder?.isDraining = false }
        }
        var advancedAt: ContinuousClock.Instant = .now
        var most: Int = 0
        await awaitAnswers()
        while true {
            await update()
            guard hasHolders else { return nil }
            let all: [RetentionProgress] = withheld.union(offers.keys).map(progress)
            report(all.reduce(0) { $0 + $1.doneBytes }, all.reduce(0) { $0 + $1.totalBytes })
            let ids = Set(offers.values.flatMap(\.ids))
            let held: Int = contacts.values.flatMap { $0.inventory?.value.holdings ?? [] }
                .reduce(0) { $0 + (ids.contains($1.layer.id) ? $1.held.count : 0) }
            if held > most { advancedAt = .now }
            most = max(most, held)
            let waits: [Duration] = offers.values.map { offer in
                Self.timeout(
                    for: progress(of: offer.manifest).reason,
                    isActive: contacts.values.contains { $0.obstacle(to: offer) == .copying },
                    expectsIndex: expectsIndex(of: offer))
            }
            let wait: Duration = admitted?.isHandedOver == false ? Self.stallTimeout : waits.max() ?? .zero
            if contacts.isEmpty || .now >= advancedAt + wait {
                return contacts.isEmpty ? all.count : all.count { $0.copies == 0 }
            }
            try await Task.sleep(for: Self.tick / 2)
        }
    }

    /// How long a drain waits for an image without progress.
    nonisolated static func timeout(for reason: RetentionProgress.Reason?, isActive: Bool, expectsIndex: Bool)
        -> Duration
    {
        switch reason {
        case .copying?: isActive || expectsIndex ? stallTimeout : idleTimeout
        case .noIndex?: expectsIndex ? stallTimeout : .zero
        default: .zero
        }
    }

    /// Waits while other holders are about to get the first copy of an image that this node uses. Unlike in a drain, a
    /// holder keeps its share, since most agents that stop are back within seconds. The caller limits the time.
    /// - Parameter report: gets the number of those images whenever it changes.
    package func handOver(report: @Sendable (Int) -> Void) async {
        waiters += 1
        defer { waiters -= 1 }
        var reported: Int = 0
        repeat {
            await update()
            let pending: Int = used.offers.values.count { offer in
                offers[offer.manifest] != nil
                    && Self.isWorthWaiting(
                        copies: progress(of: offer.manifest).copies,
                        obstacles: contacts.values.map { $0.obstacle(toShareOf: offer) },
                        expectsIndex: expectsIndex(of: offer))
            }
            if exchange(&reported, with: pending) != pending { report(pending) }
            if pending == 0 { return }
        } while (try? await Task.sleep(for: Self.tick / 4)) != nil
    }

    /// Whether an agent that stops should wait for an image. Holders make the second copy from each other.
    /// - Parameter obstacles: one for each other holder.
    nonisolated static func isWorthWaiting(copies: Int, obstacles: [RetentionProgress.Reason?], expectsIndex: Bool)
        -> Bool
    {
        if copies > 0, obstacles.contains(nil) { return false }
        // A holder that has its share of the indexed layers may still get the others.
        return obstacles.contains { $0 == .copying || expectsIndex && ($0 == .noIndex || $0 == nil) }
    }

    private func expectsIndex(of offer: RetentionOffer) -> Bool { hasIndexer && used.expectsIndex(of: offer.manifest) }

    private func update() async {
        let selection: HolderSelection = cluster.retention.selection()
        let holders: [NodeRecord] = selection.members
        admitted = selection.admitsOwn ? self.holder : nil
        hasHolders = !holders.isEmpty
        areHoldersCertified = selection.areCertified
        contacts = holders.filter { $0.name != cluster.own }.reduce(into: [:]) { all, record in
            all[record.name] =
                contacts[record.name].flatMap { $0.boot == record.boot ? $0 : nil } ?? HolderContact(boot: record.boot)
        }
        guard hasHolders else { return }
        await used.update(retained: Set(statuses.filter { $1.reason == nil }.keys))
        let now: Duration = cluster.retention.now
        let holder: Holder? = admitted
        let own: [Digest: RetentionOffer] = used.offers.filter { selection.areCertified || isPublic($1) }
        withheld = Set(used.offers.keys).subtracting(own.keys)
        if let holder {
            let request: RetentionRequest = ownContact.request(
                for: Self.newest(own), wantsAllLayers: true, now: now)
            ownContact.note(RetentionReply(), to: request, sentAt: now)
            for offer in request.offers { holder.images.take(offer, from: cluster.own) }
        }
        let held: [Digest: RetentionOffer] = (holder?.images.offers.values.map(\.self) ?? [])
            .filter { selection.areCertified || isPublic($0) }
            .reduce(into: [:]) { $0[$1.passedOn.manifest] = $1.passedOn }
        let newest: [RetentionOffer] = Self.newest(own.merging(held) { own, _ in own })
        offers = newest.reduce(into: [:]) { $0[$1.manifest] = $1 }
        await updateStatuses()
        guard holder != nil || !offers.isEmpty else { return }
        // Even if all nodes pull at once, a holder gets about 100 requests per second.
        var least: Duration = max(Self.tick / 2, holder == nil ? .milliseconds(10) * cluster.memberCount : .zero)
        if waiters > 0 { least = min(least, Self.awaitedInterval) }
        let idle: Duration = max(least, holder == nil ? Self.idleInterval.other : Self.idleInterval.holder)
        let isBusy: Bool =
            waiters > 0 || holder?.awaitsTurn == true || statuses.values.contains { $0.reason == .copying }
        let interval: Duration =
            isBusy ? least : statuses.values.contains { $0.reason == .noIndex } ? max(least, .seconds(5)) : idle
        // A concurrent update may have added contacts that must not see these offers.
        for name in holders.map(\.name) {
            guard let contact = contacts[name], !contact.isAsking else { continue }
            var request: RetentionRequest = contact.request(for: newest, wantsAllLayers: holder != nil, now: now)
            request.indexing = newest.filter { expectsIndex(of: $0) && contact.obstacle(to: $0) == .noIndex }
                .map(\.manifest)
            let isUrgent: Bool = !request.offers.isEmpty || contact.inventory == nil
            if let last = contact.askedAt, now < last + (isUrgent ? least : interval) { continue }
            contacts[name]?.isAsking = true
            Task { [request] in
                let reply: RetentionReply? = await send(request, to: name)
                guard contacts[name]?.boot == contact.boot else { return }
                contacts[name]?.note(reply, to: request, sentAt: now)
                if let found = contacts[name]?.inventory, found.requestedAt == now {
                    holder?.receive(found.value, from: name, requestedAt: now)
                }
            }
        }
    }

    /// Whether an offer names only what the cluster view shows to every member.
    private func isPublic(_ offer: RetentionOffer) -> Bool {
        cluster.images.publicRepository(of: offer.manifest).map { $0 == offer.repository } == true
    }

    private static func newest(_ offers: [Digest: RetentionOffer]) -> [RetentionOffer] {
        Array(
            offers.values.sorted { ($0.lastUsed, $0.manifest) > ($1.lastUsed, $1.manifest) }.prefix(
                HeldImages.maxImages))
    }

    private nonisolated func send(_ request: RetentionRequest, to holder: NodeName) async -> RetentionReply? {
        await tolerating("cannot exchange offers with a holder") {
            try await cluster.retention.send(Array(JSONEncoder().encode(request)), to: holder)
                .map { try JSONDecoder().decode(RetentionReply.self, from: Data($0)) }
        }
    }

    private func updateStatuses() async {
        var inventories: [NodeName: Inventory] = contacts.compactMapValues { $0.inventory?.value }
        let own: Holder? = holder?.isDraining == false ? admitted : nil
        inventories[cluster.own] = own?.inventory
        let images: [(RetentionOffer, [RetentionProgress.Reason?])] = offers.values.map { offer in
            (
                offer,
                contacts.values.map { $0.obstacle(to: offer) }
                    + (own.map { [$0.images.obstacle(to: offer.manifest)] } ?? [])
            )
        }
        statuses = await Self.statuses(of: images, inventories)
        for (image, offer) in holder?.images.offers ?? [:] {
            if let whole: Digest = offer.subsetOf { statuses[image] = statuses[whole] }
        }
        for image in withheld where offers[image] == nil { statuses[image] = RetentionProgress(reason: .unauthorized) }
        for image in used.unshared { statuses[image] = RetentionProgress(reason: .unshared) }
    }

    private nonisolated static func statuses(
        of images: [(RetentionOffer, [RetentionProgress.Reason?])], _ inventories: [NodeName: Inventory]
    ) async -> [Digest: RetentionProgress] {
        let census = RetentionCensus(inventories)
        return images.reduce(into: [:]) {
            $0[$1.0.manifest] = RetentionProgress($1.0, census.status(ofAll: $1.0.ids), obstacles: $1.1)
        }
    }
}

extension RetentionProgress {
    /// - Parameter obstacles: one for each holder.
    init(_ offer: RetentionOffer, _ status: RetentionStatus, obstacles: [Reason?]) {
        let total: UInt64 = offer.layers.reduce(0) { $0 + $1.bytes }
        self.init(
            doneBytes: min(total, status.retainedBytes), totalBytes: total, copies: status.copies,
            wantedCopies: status.wantedCopies)
        let isComplete: Bool = offer.residentChunks >= offer.layers.reduce(0) { $0 + UInt64($1.chunks) }
        if obstacles.contains(.copying) {
            reason = .copying
        } else if !obstacles.contains(nil) {
            // Its layers may be held for other images, which gives no access to them.
            copies = 0
            reason =
                [.noIndex, .noSpace, .unavailable, .unauthorized, .unshared].first { obstacles.contains($0) }
                ?? .noHolders
        } else if status.isConverged {
            reason = copies > 0 ? nil : status.reason == .accessDenied ? .unauthorized : .noSpace
        } else if isComplete || obstacles.contains(.noIndex) {
            reason = .copying
        } else {
            reason = copies > 0 ? nil : .incomplete
        }
    }
}

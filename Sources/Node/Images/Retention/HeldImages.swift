import Access
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import Eviction
import FairShare
import Fetching
import Foundation
import Gossip
import ImageState
import LayerPulls
import LinuxSystem
import Logging
import OCISpec
import Prefetching
import RegistryClient
import RetentionPlan
import Synchronization

/// The images that were offered to this holder. It opens them, copies their traces, and keeps the ledger.
@ImageActor
final class HeldImages {
    struct Entry {
        var offer: RetentionOffer
        let repository: String
        /// Nil while the image is open on this node. `copying` precedes the first attempt, and `noSpace` follows an eviction.
        var obstacle: RetentionProgress.Reason? = .copying
        /// The last nodes that have offered it with chunks of their own.
        var sources: [NodeName] = []
        /// When a node that uses it last offered it.
        var usedAt: ContinuousClock.Instant = .now
        /// When it last had news for the copier, which resets this.
        var changedAt: ContinuousClock.Instant? = .now
        /// Whether the holders together have all copies that they will have.
        var hasAllCopies: Bool = false
        /// Whether its layers are from this node's own copy, and not from a peer's offer.
        var isVerified: Bool = false
        var failures: Int = 0
        fileprivate var offeredAt: ContinuousClock.Instant = .now
        fileprivate var retryAt: ContinuousClock.Instant = .now
        /// A peer with a longer trace, and the attempts that are left.
        fileprivate var trace: (peer: NodeName, chunks: Int, attempts: Int)?
        /// A holder from which the trace can be copied again.
        fileprivate var traceHolder: NodeName?
        /// Kept while its index is awaited, so that the registry is asked once.
        fileprivate var resolved: ResolvedManifest?
        /// The last nodes that have offered it, which may describe it.
        fileprivate var offerers: [NodeName] = []
        /// Whether it is kept on a member's description, and was then offered as public.
        fileprivate var isDisputed: Bool = false
        /// Whether the registry has refused it. An offer as public then counts for nothing.
        fileprivate var wasRefused: Bool = false
    }

    nonisolated static let maxImages: Int = 1024
    /// Time without an offer after which no node is taken to have an image.
    nonisolated static let lifetime: Duration = HolderContact.renewal * 3
    private static let maxSources: Int = 4
    private static let traceAttempts: Int = 5
    /// The attempts after which the layers that have an index are kept, while the others are still awaited.
    private static let attemptsForAll: Int = 6
    /// Shared by `FairShare`, so one repository has four.
    private static let opensAtOnce: Int = 8
    private static let openTimeout: Duration = .seconds(300)
    /// The delays while an index may be under way, for `indexAttempts`, and after any other failure.
    private static let indexBackoff = Backoff(first: .seconds(1), limit: .seconds(10))
    private static let backoff = Backoff(first: .seconds(5), limit: .seconds(1800), jitter: 0.2)
    /// The longest delay after an outage, while a node has the image and may vanish with it.
    private static let outageDelay: Duration = .seconds(45)

    var entries: [Digest: Entry] = [:]
    /// By layer id, one bit for each segment that this node has begun to hold. Other resident chunks are its own cache.
    var claims: [Digest: UInt64] = [:]
    /// The planner's, for the next process.
    var otherHolders: Int?
    var suppliers = Suppliers(lifetime: HeldImages.lifetime)
    let changes = Signal()
    private let access: RetentionOpener
    private let peers: RetentionPeers
    private let path: String
    private let indexAttempts: Int
    private var saved = RetentionLedger()
    private var hasRoom: Bool = false
    /// The images that were kept on trust which has been withdrawn. No offer of them counts until they are removed.
    private var distrusted: Set<Digest> = []
    /// By image, the entry of its subset.
    private var subsets: [Digest: Digest] = [:]
    private var opening: [Digest: [BlobKey]] = [:]
    private var running: [Digest: (repository: String, task: Task<Void, Never>)] = [:]
    private var opener: ImageOpener { access.opener }
    private var table: ImageTable { opener.table }
    private var visibility: ImageVisibility? { opener.dependencies.registry.visibility }

    nonisolated init(_ access: RetentionOpener, _ peers: RetentionPeers, path: String, hasIndexer: Bool) {
        indexAttempts = hasIndexer ? 120 : 6
        self.access = access
        self.peers = peers
        self.path = path
    }

    /// The open images, for other holders.
    var offers: [Digest: RetentionOffer] { entries.compactMapValues { $0.obstacle == nil ? $0.offer : nil } }

    func obstacle(to image: Digest) -> RetentionProgress.Reason? {
        if let subset = subsets[image].flatMap({ entries[$0] }), entries[image].map({ $0.obstacle != nil }) ?? true,
            Set(subset.offer.ids).isSuperset(of: entries[image]?.offer.ids ?? [])
        {
            return obstacle(to: subset.offer.manifest)
        }
        guard let entry = entries[image] else { return .noSpace }
        return entry.obstacle ?? (entry.changedAt != nil && !entry.hasAllCopies || entry.trace != nil ? .copying : nil)
    }

    /// The image in the gate that stands for an offered one.
    func stored(_ image: Digest) -> Digest { table.states[image] == nil ? subsets[image] ?? image : image }

    // MARK: - Offers

    func take(_ offer: RetentionOffer, from peer: NodeName) {
        if distrusted.contains(offer.manifest) { return }
        guard let repository = offer.repository, entries[offer.manifest] != nil || entries.count < 3 * Self.maxImages
        else { return }
        var fresh = Entry(
            offer: RetentionOffer(
                manifest: offer.manifest, reference: offer.reference, lastUsed: 0, layers: offer.layers),
            repository: repository)
        if opener.peers.policy.policy(of: repository) == .none { fresh.obstacle = .unshared }
        var entry: Entry = entries[offer.manifest] ?? fresh
        // Another repository may admit this node, and a member may have named a false one.
        let isStuck: Bool =
            [.unshared, .unauthorized, .unavailable].contains(entry.obstacle)
            || entry.obstacle == .noIndex && entry.offer.isEntrusted == true
        if entry.repository != repository, isStuck, running[offer.manifest] == nil { entry = fresh }
        let lastUsed: UInt64 = min(offer.lastUsed, UInt64(max(0, WallClock.seconds)) + 60)
        entry.offer.noteSender(of: offer, peer, at: lastUsed, peers, &suppliers)
        if lastUsed > entry.offer.lastUsed {
            entry.offer.lastUsed = lastUsed
            entry.retryAt = min(entry.retryAt, .now + .seconds(5))
            if entry.obstacle == .noSpace { entry.obstacle = .copying }
        }
        if offer.isPublic == true, entry.offer.isPublic != true, entry.obstacle != nil, entry.repository == repository {
            entry.offer.isPublic = true
            entry.resolved = nil
        }
        if offer.isPublic == true, entry.offer.isEntrusted == true, entry.repository == repository {
            entry.isDisputed = entry.obstacle == nil && entry.offer.subsetOf == nil
        }
        // The first offer may have come from a node on which containerd had unpacked some layers.
        if !entry.isVerified, entry.offer.subsetOf == nil, offer.layers.count > entry.offer.layers.count {
            entry.offer.layers = offer.layers
        }
        if access.entruster != nil, !entry.offerers.contains(peer) {
            entry.offerers = entry.offerers.suffix(Self.maxSources - 1) + [peer]
            entry.retryAt = min(entry.retryAt, .now + .seconds(5))
        }
        entry.offeredAt = .now
        entry.offer.add(names: offer.names ?? [])
        if offer.residentChunks > 0 {
            entry.sources = entry.sources.filter { $0 != peer }.suffix(Self.maxSources - 1) + [peer]
            entry.usedAt = .now
            entry.changedAt = .now
        }
        if offer.traceChunks > max(entry.offer.traceChunks, entry.trace?.chunks ?? 0) {
            entry.trace = (peer, offer.traceChunks, Self.traceAttempts)
        }
        if offer.residentChunks == 0, offer.traceChunks > 0, peer != peers.own.name { entry.traceHolder = peer }
        entries[offer.manifest] = entry
        changes.wake()
        guard let subset: Digest = subsets[offer.manifest], entries[subset]?.repository == repository else { return }
        // A trace numbers the blobs of the whole image.
        var forwarded: RetentionOffer = offer
        (forwarded.manifest, forwarded.traceChunks) = (subset, 0)
        take(forwarded, from: peer)
    }

    /// Looks for these images' indexes within a second, however long they have been missing.
    func expectIndexes(of images: [Digest]) {
        for image in images.prefix(Self.maxImages) {
            guard let entry = entries[image], entry.obstacle == .noIndex else { continue }
            entries[image]?.retryAt = min(entry.retryAt, .now + .seconds(1))
            changes.wake()
        }
    }

    /// Follows the gate's images, keeps the limits, and begins the attempts that are due.
    func update(hasRoom: Bool) async {
        await followContainerd()
        guard table.isComplete else { return }
        self.hasRoom = hasRoom
        for (image, entry) in entries where running[image] == nil {
            // The node has lost the holder role.
            if entry.isVerified, access.isWithheld(image) { entries[image] = nil }
            if entry.obstacle == nil, table.states[image] == nil { entries[image]?.obstacle = .noSpace }
            if entry.obstacle == nil, table.status(of: image).isOnlyLayers {
                entries[image]?.obstacle = .copying
            }
            if entry.obstacle == .copying, !hasRoom, table.states[image] == nil { entries[image]?.obstacle = .noSpace }
            if entry.obstacle == .noSpace, hasRoom, !entry.isVerified { entries[image]?.obstacle = .copying }
            if entry.obstacle != nil, entry.offeredAt + Self.lifetime < .now { entries[image] = nil }
        }
        // Only a member's description can bring the key that an earlier release has not stored.
        await reopen(
            entries.filter { image, entry in
                entry.offer.isEntrusted == true && entry.obstacle == nil && !entry.sources.isEmpty
                    && table.retained.contains(image)
                    && opener.dependencies.cluster?.images.isUnreachable(image) == true
            }.map(\.key))
        dropReplacedSubsets()
        for image in table.retained where running[image] == nil && table.states[image] == nil {
            table.apply(.removed, to: image)
        }
        for image in overflow() { entries[image] = nil }
        visibility?.offeredAsPublic.withLock { all in
            for image in all.keys where entries[image] == nil && table.states[image] == nil { all[image] = nil }
        }
        for image in table.retained
        where running[image] == nil && (entries[image] == nil || entries[image]?.obstacle == .noSpace) {
            await toleratingAbsence("cannot evict a retained image") { try await opener.evictor.removeRetained(image) }
        }
        distrusted.formIntersection(table.retained)
        notifyPeers()
        beginAttempts()
    }

    /// The layers of a subset stay in the gate, with the image that replaces it.
    private func dropReplacedSubsets() {
        subsets = subsets.filter { entries[$0.value] != nil }
        for (image, entry) in entries where running[image] == nil {
            guard let whole: Digest = entry.offer.subsetOf else { continue }
            let others: [Entry] = [whole, subsets[whole]].compactMap { $0 == image ? nil : $0.flatMap { entries[$0] } }
            if others.contains(where: { $0.obstacle == nil }) { entries[image] = nil }
        }
    }

    /// Catches up with what containerd has removed while this process was away.
    private func followContainerd() async {
        for image in table.states.images(in: .released).intersection(opener.evictor.kept.shares) {
            await toleratingAbsence("cannot release a removed image") {
                try await opener.evictor.noteRemovedByContainerd(image)
            }
        }
    }

    /// Removes retained images, and opens them again without their data.
    func reopen(_ images: [Digest]) async {
        for image in images {
            await toleratingAbsence("cannot evict a retained image") { try await opener.evictor.removeRetained(image) }
        }
        for image in images where table.states[image] == nil {
            guard var entry: Entry = entries[image], entry.obstacle == nil else { continue }
            entry.obstacle = .copying
            entry.trace = entry.trace ?? entry.traceHolder.map { ($0, entry.offer.traceChunks, Self.traceAttempts) }
            entries[image] = entry
        }
    }

    private func beginAttempts() {
        let due = entries.filter { image, entry in
            guard running[image] == nil, entry.retryAt <= .now, entry.obstacle != .noSpace, entry.obstacle != .unshared
            else { return false }
            return entry.obstacle == nil
                ? entry.trace != nil || entry.isDisputed : hasRoom || table.states[image] != nil
        }
        var waiting: [(key: Digest, value: Entry)] = due.sorted { $0.value.retryAt < $1.value.retryAt }
        while let next: Int = FairShare.next(
            of: waiting.map(\.value.repository), running: running.values.map(\.repository), slots: Self.opensAtOnce)
        {
            let (image, entry): (Digest, Entry) = waiting.remove(at: next)
            let task = Task {
                if entry.obstacle != nil { await open(entry) }
                if entry.isDisputed { await resolveDispute(entry.offer) }
                await copyTrace(of: image)
                running[image] = nil
                // A new holder would otherwise make a plan of all layers for every few images.
                if !Task.isCancelled, table.isComplete { beginAttempts() }
                changes.wake()
            }
            running[image] = (entry.repository, task)
        }
    }

    func stop() async {
        for attempt in running.values { attempt.task.cancel() }
        for attempt in running.values { await attempt.task.value }
        await save()
    }

    private func overflow() -> [Digest] {
        let listed: [ListedImage] = entries.map { image, entry in
            let isAwaited: Bool = entry.obstacle == .copying || entry.obstacle == .noIndex
            return ListedImage(
                manifest: image, image: RetainedImage(entry),
                state: entry.obstacle == nil ? .open : isAwaited ? .awaited : .closed)
        }
        return ListedImage.overflow(of: listed, limit: Self.maxImages)
    }

    private func notifyPeers() {
        let blobs: [BlobKey] = table.keys(of: Array(table.retained)) + opening.values.joined()
        peers.setRetained(Set(blobs.filter { table.states.images(with: $0).allSatisfy(table.retained.contains) }))
    }

    // MARK: - Opening

    private func open(_ entry: Entry) async {
        let image: Digest = entry.offer.manifest
        do {
            // The node's own image may have come with a pod's credentials, and its share outlasts that pod.
            if table.states[image]?.info.mounted != false || !table.retained.contains(image) {
                try await opener.dependencies.registry.onBehalfOfPeer(for: Reference(entry.offer.reference)) {
                    try await withTimeout(Self.openTimeout) { try await self.pull(entry) }
                }
            }
            if access.isWithheld(image) { throw RetentionOpener.privateImage }
            let layers: [RetentionOffer.Layer] = table.retainableBlobs(of: image).map(\.layer)
            guard let origin = table.states[image]?.repository, !layers.isEmpty else { throw PullRequest.NotLazy() }
            entries[image]?.obstacle = opener.peers.policy.policy(of: origin.name) == .none ? .unshared : nil
            entries[image]?.offer.layers = layers
            entries[image]?.offer.traceChunks = 0
            entries[image]?.offer.isPublic = opener.dependencies.cluster?.images.isPublic(image)
            if entries[image]?.offer.isPublic == true { entries[image]?.offer.isEntrusted = nil }
            entries[image]?.isVerified = true
            entries[image]?.hasAllCopies = false
            entries[image]?.resolved = nil
            entries[image]?.failures = 0
            entries[image]?.changedAt = .now
            notifyPeers()
        } catch {
            let reason: RetentionProgress.Reason = RetentionOpener.reason(for: error)
            let isAwaited: Bool = reason == .noIndex && entry.failures < indexAttempts
            if reason != .noIndex || entries[image]?.offer.isPublic != entry.offer.isPublic {
                entries[image]?.resolved = nil
            }
            if reason == .unauthorized { entries[image]?.wasRefused = true }
            entries[image]?.obstacle = reason
            entries[image]?.failures += 1
            entries[image]?.retryAt =
                .now + (isAwaited ? Self.indexBackoff : Self.backoff).delay(afterFailures: entry.failures + 1)
            if reason == .unavailable, !entry.sources.isEmpty, .now < entry.usedAt + Self.lifetime {
                let due: ContinuousClock.Instant = entries[image]?.retryAt ?? .now
                entries[image]?.retryAt = min(due, .now + Self.outageDelay)
            }
            guard reason != entry.obstacle, !Task.isCancelled else { return }
            opener.dependencies.logger.info(
                "an image is not retained yet",
                metadata: ["image": "\(entry.offer.reference)", "reason": "\(reason.rawValue)", "detail": "\(error)"])
        }
    }

    private func pull(_ offered: Entry) async throws {
        let (image, whole): (Digest, RetentionOffer) = (offered.offer.manifest, offered.offer.passedOn)
        var entry: Entry = offered
        // Another node goes first at each attempt, so that a false description keeps out no true one.
        let nodes: [NodeName] = entry.offerers.reversed() + [peers.own.name]
        let first: Int = entry.failures % nodes.count
        let ordered = Array(nodes[first...] + nodes[..<first])
        if whole.isPublic != true || entry.wasRefused,
            let share: Share = try await access.entrusted(whole, by: ordered, stored: stored(whole.manifest))
        {
            return try await keep(share, for: entry)
        }
        // Registries count requests for manifests, so an old one is replaced only once it has an index.
        if entry.failures >= indexAttempts, let old: ResolvedManifest = entry.resolved {
            _ = try await ShareOpener(opener: opener).indexed(Share(manifest: old, evidence: .repository)) { blobs in
                blobs.count > subsets[image].flatMap { entries[$0] }?.offer.layers.count ?? 0
            }
            entry.resolved = nil
        }
        var manifest: ResolvedManifest =
            if let known = entry.resolved { known } else { try await access.resolve(whole) }
        entries[image]?.resolved = manifest
        manifest.request.searchesRepositories = entry.resolved == nil || entry.failures % 6 == 0
        try await keep(Share(manifest: manifest, evidence: .repository), for: entry)
    }

    /// Opens the entry's image. If other layers are available than it has, it lists the image with those, and throws.
    private func keep(_ share: Share, for entry: Entry) async throws {
        let (image, shares): (Digest, ShareOpener) = (entry.offer.manifest, ShareOpener(opener: opener))
        entries[image]?.offer.isEntrusted = share.entrusted == nil ? nil : true
        if share.entrusted != nil, table.status(of: image).isWhole { return }
        defer { opening[image] = nil }
        try await opener.space.keepingLayers(of: share.manifest) {
            let found: Share = try await shares.indexed(share) { blobs in
                entry.failures >= Self.attemptsForAll
                    || Set(blobs.map(RetentionOffer.Layer.id)).isSuperset(of: entry.offer.layers.map(\.id))
            }
            guard found.manifest.digest == image else {
                list(found.manifest, like: image)
                throw PullRequest.NotLazy()
            }
            // Only a registry can say that a commit or a selection of files has this manifest.
            let name: String? =
                share.entrusted == nil && entry.offer.subsetOf == nil
                ? entry.offer.reference : found.manifest.isModel ? nil : found.manifest.request.reference.canonical
            try await shares.open(found, name: name) {
                opening[image] = $0
                notifyPeers()
            }
        }
    }

    /// Adds an entry for an image's subset, or for the whole image, unless an open subset has as many layers.
    private func list(_ manifest: ResolvedManifest, like other: Digest) {
        guard let known: Entry = entries[other], entries.count < 3 * Self.maxImages else { return }
        var offer: RetentionOffer = known.offer.passedOn
        if offer.manifest != manifest.digest {
            if let current = subsets[offer.manifest].flatMap({ entries[$0] }), current.obstacle == nil,
                current.offer.layers.count >= manifest.keys.count
            {
                return
            }
            subsets[offer.manifest] = manifest.digest
            (offer.subsetOf, offer.manifest) = (offer.manifest, manifest.digest)
            let ids = Set(manifest.keys.map(RetentionOffer.Layer.id))
            offer.layers = offer.layers.filter { ids.contains($0.id) }
        }
        guard entries[manifest.digest] == nil else { return }
        entries[manifest.digest] = Entry(
            offer: offer, repository: known.repository, sources: known.sources, usedAt: known.usedAt,
            resolved: known.resolved, offerers: known.offerers)
    }

    /// Peers look for a public image under other names, so a member must not be able to make it private.
    private func resolveDispute(_ offer: RetentionOffer) async {
        entries[offer.manifest]?.isDisputed = false
        entries[offer.manifest]?.retryAt = .now + .seconds(5)
        // A refusal confirms the description, and after an outage the next offer repeats the question.
        let isPublic: Bool? = try? await opener.dependencies.registry.onBehalfOfPeer(for: Reference(offer.reference)) {
            try await withTimeout(Self.openTimeout) { try await self.access.turnsOutPublic(offer) }
        }
        guard isPublic == true else { return }
        entries[offer.manifest]?.offer.isPublic = true
        entries[offer.manifest]?.offer.isEntrusted = nil
        entries[offer.manifest]?.wasRefused = false
        await reopen([offer.manifest])
    }

    private func copyTrace(of image: Digest) async {
        guard let entry = entries[image], entry.obstacle == nil, let wanted = entry.trace else { return }
        let learner: TraceLearner = opener.replayer.learner
        if wanted.peer != peers.own.name {
            await toleratingAbsence("cannot copy a learned trace") {
                await learner.copy(of: try await opener.resolver.storedManifest(image), from: wanted.peer)
            }
        }
        let chunks: Int = await learner.storedChunks(of: image)
        entries[image]?.offer.traceChunks = chunks
        entries[image]?.trace?.attempts -= 1
        entries[image]?.retryAt = .now + .seconds(1)
        if let left = entries[image]?.trace, left.chunks <= chunks || left.attempts <= 0 { entries[image]?.trace = nil }
    }

    // MARK: - The ledger

    /// Without a readable ledger, public images count as this node's own, and are offered as such.
    func restore() async {
        saved = await opener.dependencies.disk.run { [path] in RetentionLedger.read(path) }
        otherHolders = saved.otherHolders
        for image in saved.retained { table.apply(.retained, to: image) }
        for image in saved.inContainerd ?? [] { table.apply(.takenByContainerd, to: image) }
        for (hex, bits) in saved.claims { if let id = Digest(hex: hex) { claims[id] = bits } }
        for offer in saved.images {
            guard let repository = offer.repository, opener.peers.policy.policy(of: repository) != .none else {
                continue
            }
            if offer.isEntrusted == true, access.entruster == nil {
                distrusted.insert(offer.manifest)
                continue
            }
            entries[offer.manifest] = Entry(
                offer: offer, repository: repository, obstacle: nil, changedAt: nil, isVerified: true)
            if let whole: Digest = offer.subsetOf { subsets[whole] = offer.manifest }
            if offer.isPublic == true { visibility?.offeredAsPublic.withLock { $0[offer.manifest] = repository } }
        }
        opener.evictor.kept.shares = Set(entries.keys)
    }

    func save() async {
        let ledger = RetentionLedger(
            images: offers.values.sorted { $0.manifest < $1.manifest }, retained: table.retained.sorted(),
            inContainerd: table.states.images(in: .inContainerd).union(table.states.images(in: .released)).sorted(),
            claims: claims.reduce(into: [:]) { $0[$1.key.hex] = $1.value }, otherHolders: otherHolders)
        guard ledger != saved else { return }
        await tolerating("cannot save the ledger of retention") { () async throws -> Void in
            try await opener.dependencies.disk.run { [path] in
                try Directory.replaceFile(path, Array(try JSONEncoder().encode(ledger)), mode: 0o600)
            }
            saved = ledger
        }
    }
}

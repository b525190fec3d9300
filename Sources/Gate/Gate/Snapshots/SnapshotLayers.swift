import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Synchronization

/// The layers of OCI images as containerd's snapshots. Each is a file system of its own, stored and guarded like an
/// image with one blob.
///
/// The caller holds `ImageAdmin.turn`, unless a call says otherwise.
final class SnapshotLayers: Sendable {
    let links: LayerLinks
    let views: ImageViews
    private let images: ImageAdmin
    let mounts: LayerMounts
    private let log: GateLog
    /// File systems without a snapshot, with their chain IDs and the time from which they may be removed.
    private let unwanted: Mutex<[Digest: (chain: Digest?, due: Monotonic)]> = Mutex([:])

    /// Time that chunksnap has to claim a file system whose link is lost.
    private static let claimMilliseconds: Int = 600_000

    /// With more layers, their paths and those of the empty file systems would exceed the page that an overlay's options
    /// may fill.
    private static let maxLayers: Int = 200

    private var store: Store { images.store }

    init(images: ImageAdmin, log: GateLog) {
        self.images = images
        self.log = log
        links = LayerLinks(images.store.directory)
        mounts = LayerMounts(images)
        views = ImageViews(images.store, mounts: images.mounts, log: log)
    }

    /// Takes over what an earlier process has left.
    func load() {
        views.load()
        store.pulls.load()
        do {
            var layers: [Digest: Digest] = try store.index.read { $0.parts.compactMapValues(\.chain) }
            store.pulls.table.withLock { for (image, chain) in layers { $0.add(fileSystem: image, of: chain) } }
            for id in try links.all() {
                guard let image: Digest = links.image(of: id), layers.removeValue(forKey: image) != nil else {
                    continue
                }
                // A layer that does not load is repaired when a container needs it.
                tolerating("cannot take over a mounted layer") {
                    try images.mounts.isMounted(image) ? mounts.mount(id, image, after: nil) : nil
                }
            }
            // A power cut or a rollback may have taken the link. chunksnap adds the layer again if it is needed.
            let due: Monotonic = .now.adding(milliseconds: Self.claimMilliseconds)
            unwanted.withLock { $0 = layers.mapValues { ($0, due) } }
        } catch { log.log(.error, "the layers of containers cannot be listed", ["error": "\(error)"]) }
    }

    // MARK: Adding

    func find(_ chain: Digest, of manifest: Digest, after results: StepResults) throws(StoreError) {
        guard let diffID: Digest = images.pulls.layer(chain, of: manifest) else { throw Self.missing(chain) }
        _ = try results.layers([diffID], of: manifest, in: store)
    }

    private static func missing(_ chain: Digest) -> StoreError {
        StoreError(.notFound, "layer \(chain) is not on this node", errno: ENOENT)
    }

    func add(_ layer: GateProtocol.SnapshotLayer, after results: StepResults) throws(StoreError) {
        try addFileSystem(layer, after: results)
        views.note(layer)
        views.begin(prepareView)
    }

    /// Mounts the layers of a view. It takes the turn itself.
    private func prepareView(_ lowers: [UInt64]) throws(StoreError) {
        let ids: [UInt64] = lowers.filter { links.image(of: $0) != nil }
        guard promise(ids) == nil else { return }
        let mounted = Monitor<Result<Int, StoreError>?>(nil)
        images.run { [self] results throws(StoreError) in
            let incomplete: Int = try mount(ids, after: results)
            mounted.update { $0 = .success(incomplete) }
        } refuse: { error in
            mounted.update { $0 = .failure(error) }
        }
        _ = try mounted.wait { $0 }?.get()
    }

    private func addFileSystem(_ layer: GateProtocol.SnapshotLayer, after results: StepResults) throws(StoreError) {
        let image: Digest = LayerLinks.image(for: layer)
        let linked: Digest? = links.image(of: layer.id)
        guard linked ?? image == image else {
            throw StoreError(.busy, "snapshot \(layer.id) already has another layer", errno: EEXIST)
        }
        // The link was made before the step.
        guard !results.isRepeated || linked != nil else {
            throw StoreError(.notFound, "snapshot \(layer.id) was removed while its layer was added", errno: ENOENT)
        }
        let isThere: Bool = store.chain(of: image) != nil
        if layer.isRestored, linked != nil, isThere, hasSource(layer.chain) { return }
        guard
            let diffID: Digest = images.pulls.layer(layer.chain, of: layer.manifest)
                ?? (layer.isRestored ? images.pulls.anyLayer(layer.chain) : nil)
        else {
            if layer.isRestored, linked != nil, isThere,
                tolerating("cannot load an image", { try isComplete(image) }) == true
            {
                return
            }
            throw Self.missing(layer.chain)
        }
        let lower = layer.below.lazy.compactMap(links.image).first
        if linked == nil {
            // Above a layer of chunkd, the paths of unpacked ones would be longer still.
            let count = store.pulls.table.withLock { $0[layer.manifest]?.count ?? 0 }
            guard count <= Self.maxLayers || lower != nil || layer.isRestored else {
                throw StoreError(.limit, "the image has \(count) layers, limit \(Self.maxLayers)", errno: E2BIG)
            }
            try attempt("add snapshot \(layer.id)") { () throws(SystemError) in try links.link(layer.id, to: image) }
        }
        unwanted.withLock { $0[image] = nil }
        if !isThere {
            let stored: [OCIImageRecord.Layer] = try results.layers([diffID], of: layer.manifest, in: store)
            guard let built: BuiltBootstrap = results.built else {
                throw StoreError(
                    lacking: .build(BootstrapRecipe(kind: .single(layer), image: layer.manifest, layers: stored)))
            }
            try make(image, of: stored[0], layer, from: try built.outcome(for: stored))
        }
        images.pulls.noteAdded(image, of: layer.chain)
        guard !layer.isRestored else { return }
        // If the numbers below are not known, the first container corrects those of this layer.
        let start = lower.flatMap(images.mounts.span)?.end
        try mounts.mount(layer.id, image, from: start, mustFit: true, after: results)
    }

    private func make(
        _ image: Digest, of stored: OCIImageRecord.Layer, _ layer: GateProtocol.SnapshotLayer,
        from outcome: Result<StagedBootstrap, StoreError>
    ) throws(StoreError) {
        // containerd unpacks the rest. If an indexer is at fault, the layer would be in the way of a right index.
        if case .failure = outcome, !layer.isRestored { images.pulls.end([layer.manifest]) }
        let bootstrap: StagedBootstrap = try outcome.get()
        let parts = OCIImageRecord(snapshot: image, chain: layer.chain, bootstrap: bootstrap.digest, layer: stored)
        _ = try store.images.addOCIImage(parts, manifest: [], bootstrap: bootstrap)
    }

    /// Whether chunkd knows an image through which it can fetch the layer.
    private func hasSource(_ chain: Digest) -> Bool {
        store.pulls.table.withLock { !$0.manifests(listing: chain).isEmpty }
    }

    private func isComplete(_ image: Digest) throws(StoreError) -> Bool {
        try images.blobs.load(image).blobs.allSatisfy(\.isFullyCached)
    }

    // MARK: Mounting

    /// The number of incomplete layers; nil unless all are mounted. It needs no turn.
    func promise(_ ids: [UInt64]) -> Int? {
        guard let incomplete = mounts.promise(ids)?.filter({ !$0.blobs.allSatisfy(\.isFullyCached) }) else {
            return nil
        }
        return incomplete.allSatisfy { store.chain(of: $0.digest).map(hasSource) == true } ? incomplete.count : nil
    }

    /// Mounts the empty file systems for an overlay of these layers, or without any, of a native image. It needs no turn.
    func padding(below ids: [UInt64]) -> EmptyFileSystems.Padding {
        images.mounts.padding(below: ids.compactMap(links.image))
    }

    /// Returns the number of incomplete layers. Damaged ones are removed, so that chunksnap can add them again.
    func mount(_ ids: [UInt64], after results: StepResults) throws(StoreError) -> Int {
        // Those that were mounted before a step must not count as idle.
        if results.isRepeated { _ = mounts.promise(ids) }
        var bytes: UInt64 = 0
        var damage: StoreError?
        // The first layer keeps its numbers, since a request may leave out those below it.
        var start: InodeNumbers.Position?
        for id in ids.reversed() {
            guard let image: Digest = links.image(of: id) else {
                throw StoreError(.notFound, "snapshot \(id) has no layer", errno: ENOENT)
            }
            defer { start = images.mounts.span(of: image)?.end }
            if !images.mounts.isMountedForContainers(image, after: start) {
                // A mount takes longer with a larger bootstrap, so other requests get the turn in between.
                if bytes > SlowStep.maxQuickBytes { throw StoreError(lacking: .read(image, bytes: 0) { _ in }) }
                bytes += (try? store.records.bootstrapFile(image).size()) ?? 0
            }
            do throws(StoreError) { try mounts.mount(id, image, from: start, after: results) } catch {
                if error.step != nil { throw error }
                // A backing file may have been replaced, and then the next try succeeds.
                images.remover.forgetMisplaced()
                do throws(StoreError) {
                    try mounts.mount(id, image, from: start, after: results)
                    continue
                } catch let again {
                    if again.step != nil { throw again }
                    ToleratedErrors.note("cannot mount a layer", again)
                }
                guard error.isDamage, !store.live.isAlive(image) else { throw error }
                log.log(.warning, "damaged layer is replaced", ["snapshot": "\(id)", "error": "\(error)"])
                tolerating("cannot remove a damaged layer", expecting: [ENOENT]) { try store.images.remove(image) }
                damage = error
            }
        }
        guard damage == nil, let incomplete: Int = promise(ids) else {
            throw StoreError(.notFound, damage?.message ?? "the origin of a layer is not known", errno: ENOENT)
        }
        return incomplete
    }

    // MARK: Removing

    /// Removes a snapshot. Its space is free at the reply, unless the kernel still uses the layer.
    func remove(_ id: UInt64) throws(StoreError) {
        guard let image: Digest = links.image(of: id) else { return }
        try attempt("remove snapshot \(id)") { () throws(SystemError) in try links.unlink(id) }
        views.forget(image, of: id)
        mounts.forget(id)
        let chain: Digest? = store.chain(of: image) ?? store.pulls.table.withLock { $0.chain(ofFileSystem: image) }
        if !discard(image, of: chain) {
            unwanted.withLock { $0[image] = (chain, .now) }
            log.log(
                .info, "a removed layer keeps its space while it is in use",
                ["snapshot": "\(id)", "user": images.mounts.user(of: image)])
        }
    }

    private func discard(_ image: Digest, of chain: Digest?) -> Bool {
        do throws(StoreError) {
            let wasMounted: Bool = try images.mounts.isMounted(image)
            try images.mounts.unmountLayer(image)
            if images.mounts.detachCopies(of: image) || wasMounted { images.mounts.awaitEnd(of: image) }
            if store.live.isAlive(image), (try? store.records.path(of: image)) != nil { return false }
            try images.pulls.remove(image, of: chain)
            return true
        } catch {
            if error.errno != EBUSY { ToleratedErrors.note("cannot remove a layer", error) }
            return false
        }
    }

    /// The size of a snapshot's layer once it is complete, since containerd asks only once.
    func usage(of id: UInt64) -> GateProtocol.Event? {
        guard let digest: Digest = links.image(of: id) else { return nil }
        let image = tolerating("cannot load an image", expecting: [ENOENT]) { try store.images.image(digest) }
        guard let image else { return .snapshotUsage(id: id, bytes: 0, inodes: 0) }
        // The spread file has holes.
        let metadata = image.bootstrapSize + UInt64((try? File(naming: image.spreadPath).status().st_blocks) ?? 0) * 512
        return .snapshotUsage(
            id: id, bytes: image.blobs.reduce(metadata) { $0 + $1.boundaries.rawSize },
            inodes: store.records.inodeCount(of: digest))
    }

    /// Does what no request triggers. It takes the turn itself.
    func maintain() {
        mounts.dropCopies()
        store.layers.bootstraps.expire()
        views.unmountIdle()
        images.turn.withLock { isStopping in
            guard !isStopping else { return }
            images.pulls.endDue()
            for (image, entry) in unwanted.withLock({ $0 }) where entry.due < .now && discard(image, of: entry.chain) {
                unwanted.withLock { $0[image] = nil }
            }
            mounts.unmountIdle()
        }
    }
}

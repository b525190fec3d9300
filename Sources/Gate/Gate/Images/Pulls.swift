import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// Begins and ends the pulls of OCI images for containers, frees what they leave, and tells chunkd when the layers of
/// an image change. The caller holds `ImageAdmin.turn`.
struct Pulls {
    let opener: StoredImageOpener
    let reports: ImageReports
    let counters: GateCounters
    let outbox: Outbox

    private var store: Store { opener.store }
    /// The kubelet measures the disk as soon as a removal returns.
    private var remover: ImageRemover {
        var remover: ImageRemover = opener.remover
        remover.truncates = true
        return remover
    }

    private func table<Value: Sendable>(_ body: (inout PullTable) -> Value) -> Value {
        store.pulls.table.withLock { body(&$0) }
    }

    /// Begins a pull for chunkd, which has checked that the image may use the layers in the last file.
    func open(_ manifest: Digest, _ files: [File], with opener: StoredImageOpener) throws(StoreError) {
        guard files.count == 3 else { throw StoreError(.manifestMismatch, "files are missing", errno: EINVAL) }
        let wanted: Set<Digest> = try StoreFiles.digests(in: files[2])
        let earlier: [PullTable.Layer] = table { $0.layersInUse(of: manifest) } ?? []
        let layers: [PullTable.Layer] = try opener.layers(ofPull: manifest, files, wanted: wanted)
            .filter { wanted.contains($0.diffID) || earlier.contains($0) }
        try store.pulls.write(manifest, layers)
        store.pulls.begin(manifest, layers)
        opener.remover.newLayers.forget(where: wanted.contains)
    }

    /// The layer of an image with a chain ID; nil if the image is not here, or may not use it. The image's layers then
    /// stay until containerd has the last one.
    func layer(_ chain: Digest, of manifest: Digest) -> Digest? {
        let known: [PullTable.Layer]? = table { $0[manifest] }
        let layers: [PullTable.Layer] =
            known?.contains { $0.chain == chain } == true ? known ?? [] : self.layers(ofWhole: manifest)
        guard let found = layers.first(where: { $0.chain == chain }) else { return nil }
        // Without the file, the next process finds the layers in the whole image again.
        if layers != known { tolerating("cannot record a pull") { try store.pulls.write(manifest, layers) } }
        changing([manifest]) { store.pulls.begin(manifest, layers) }
        return found.diffID
    }

    /// Like `layer`, from any image. It may read them all, which only a snapshot of an earlier release needs.
    func anyLayer(_ chain: Digest) -> Digest? {
        if let other: Digest = table({ $0.manifests(listing: chain).first }) { return layer(chain, of: other) }
        let images: [Digest] =
            tolerating("cannot list the images") {
                try store.index.read { $0.parts.filter { $0.value.chain == nil }.map(\.key) }
            } ?? []
        for image in images.sorted() { if let found: Digest = layer(chain, of: image) { return found } }
        return nil
    }

    private func layers(ofWhole manifest: Digest) -> [PullTable.Layer] {
        // Anyone can compute the layer IDs of a model, and list them in a container image.
        guard let parts = tolerating("cannot load an image", { try store.records.ociRecord(of: manifest) }),
            !parts.isOfModel, parts.snapshotChain == nil
        else { return [] }
        let diffIDs: [Digest] = parts.layers.map(\.diffID)
        return zip(ChainID.all(of: diffIDs), diffIDs).map(PullTable.Layer.init)
    }

    func noteAdded(_ image: Digest, of chain: Digest) {
        let listers: Set<Digest> = table { $0.fileSystems(of: chain).isEmpty ? $0.manifests(listing: chain) : [] }
        changing(listers) { table { $0.add(fileSystem: image, of: chain) } }
        end(table { table in listers.filter(table.hasLastLayer) })
    }

    /// Removes the file system of a layer, which must be unused, and all that was here only for it.
    func remove(_ image: Digest, of chain: Digest?) throws(StoreError) {
        let listers: Set<Digest> = chain.map { chain in table { $0.manifests(listing: chain) } } ?? []
        let diffID: Digest? = try store.index.read { $0.parts[image]?.layers.last }
        var failure: StoreError?
        // A pull that is under way holds its snapshots, so these are over.
        end(listers) {
            do throws(StoreError) {
                counters.add(.releasedBytes, try remover.remove(image))
            } catch  where error.code != .notFound { return failure = error } catch {}
            if let chain { table { $0.remove(fileSystem: image, of: chain) } }
        }
        if let failure { throw failure }
        if let diffID, let chain { try discardImages(endingIn: diffID, chain) }
    }

    /// Discards the whole images with exactly these layers, which no pull may name. Earlier releases made such images for
    /// containers on the lower layers of another.
    private func discardImages(endingIn diffID: Digest, _ chain: Digest) throws(StoreError) {
        guard table({ $0.fileSystems(of: chain).isEmpty }) else { return }
        let images: [Digest] = try store.index.read { index in
            (index.byLayer[diffID] ?? []).filter { image in
                guard let layers: [Digest] = index.parts[image]?.layers, layers.last == diffID else { return false }
                return ChainID.all(of: layers).last == chain
            }
        }
        for image in images where table({ $0[image] == nil }) {
            discard(image)
            outbox.send(.image(reports.state(of: image)))
        }
    }

    /// Frees what a pull has left when containerd unpacked the image in the end, as it does while a daemon is down.
    func abandon(_ manifest: Digest) {
        if table({ $0.isPending(manifest) }) { end([manifest]) }
        counters.add(.releasedBytes, remover.removeAbandonedLayers())
    }

    /// Ends the pulls that containerd has finished or abandoned.
    func endDue() { end(table { $0.ended(at: .now) }) }

    func end(_ manifests: some Collection<Digest>, with change: () -> Void = {}) {
        changing(manifests) {
            let layers: [Digest] = table { table in manifests.flatMap { table[$0] ?? [] } }.map(\.diffID)
            for manifest in manifests { table { $0.end(manifest) } }
            change()
            for manifest in manifests.sorted() where !table({ $0.hasLastLayer(manifest) }) {
                discard(manifest)
                if !table({ $0.isNeeded(manifest) }) { store.pulls.forget(manifest) }
            }
            if !layers.isEmpty {
                counters.add(.releasedBytes, remover.removeUnneeded(among: .init(layers: layers)))
            }
        }
    }

    /// Removes a whole image that containerd no longer has, unless chunkd keeps it or something else uses it.
    func discard(_ image: Digest) {
        guard (try? store.records.path(of: image)) != nil else { return }
        let wasMounted: Bool = tolerating("cannot read the mount table") { try opener.mounts.isMounted(image) } == true
        guard tolerating("cannot unmount an image", expecting: [EBUSY], { try opener.mounts.unmount(image) }) != nil,
            store.kept.contains(image) == false
        else { return }
        if wasMounted { opener.mounts.awaitEnd(of: image) }
        let freed: UInt64? = tolerating("cannot remove an image", expecting: [EBUSY]) { try remover.remove(image) }
        counters.add(.releasedBytes, freed ?? 0)
    }

    /// Runs `body`, and tells chunkd of those images whose layers it has changed, or whose pull it has finished.
    private func changing(_ manifests: some Collection<Digest>, _ body: () -> Void) {
        func state(of manifest: Digest) -> ([PullTable.Layer]?, Bool) {
            let (layers, isUnfinished) = table { ($0.layersInUse(of: manifest), $0.isUnfinished(manifest)) }
            // The report of a whole image does not show that.
            return (layers, isUnfinished && (try? store.records.path(of: manifest)) == nil)
        }
        let before = manifests.map(state)
        body()
        for (manifest, old) in zip(manifests, before) where state(of: manifest) != old {
            outbox.send(.image(reports.state(of: manifest)))
        }
    }
}

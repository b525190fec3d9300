import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Removes images, and the blobs and layers that no image names. The caller holds `ImageAdmin.turn`.
struct ImageRemover {
    let store: Store
    let blobs: BlobTable
    let mounts: ImageMounts
    let engine: any Engine
    let supervisor: SupervisorClient
    let syncer: Syncer
    let cleanups: Cleanups
    let log: GateLog
    let newLayers: NewLayers = NewLayers()
    /// Whether the space must be free at the reply, although chunkd and systemd may close their descriptors much later.
    /// A peer that is being served then has to ask another source.
    var truncates: Bool = false

    func remove(_ digest: Digest) throws(StoreError) -> UInt64 {
        try mounts.requireUnused(digest)
        let parts: ImageReferences.Parts? = try store.index.read { $0.parts[digest] }
        let name: Digest = store.name(of: digest)
        let bytes = try store.images.remove(digest) + (parts.map(removeUnneeded) ?? removeUnneeded())
        log.log(.info, parts?.chain == nil ? "removed" : "layer removed", ["image": "\(name)", "bytes": "\(bytes)"])
        return bytes
    }

    /// Removes the layers of failed pulls, and returns the bytes freed. `list` has a line for each layer that stays.
    func removeLayers(but list: File?) throws(StoreError) -> UInt64 {
        let kept: Set<Digest> = try StoreFiles.digests(in: list)
        newLayers.forget { !kept.contains($0) }
        return store.directory.unfinished.remove(but: kept) + sweep(sparing: resumable().intersection(kept))
    }

    /// Removes the layers that an earlier chunkgate or chunkd left without an image. It searches once after each restart.
    func removeAbandonedLayers() -> UInt64 {
        guard newLayers.areAbandoned.exchange(false, ordering: .relaxed) else { return 0 }
        let kept: Set<Digest> = resumable()
        return removeUnneeded(among: .init(layers: storedLayers.filter { !kept.contains($0) }))
    }

    private var storedLayers: [Digest] {
        let names: [String] = tolerating("cannot list the layers") { try store.directory.names(of: "layers") } ?? []
        return names.compactMap { Digest(hex: $0) }
    }

    /// The rule of every search for layers without an image: downloaded ones stay as long as any unfinished file does,
    /// since they may belong to its download. Those of a removed image do not, and `removeLayers` gives up any.
    private func resumable() -> Set<Digest> {
        store.directory.unfinished.remove(but: nil)
        let layers: [Digest] = newLayers.unreleased(among: storedLayers)
        if store.directory.unfinished.isEmpty { return [] }
        return Set(layers.filter { !store.trust.isAttested($0) })
    }

    private var spared: Set<Digest> {
        newLayers.spared(at: .now).union(store.pulls.table.withLock { $0.pendingLayers })
    }

    /// Removes those of these blobs and layers that no image names. Returns the bytes freed.
    func removeUnneeded(among parts: ImageReferences.Parts) -> UInt64 {
        newLayers.release(parts.layers)
        defer { newLayers.noteRemoved(parts.layers.filter { !Directory.exists(store.directory.layer($0).path) }) }
        // A torn image would keep all blobs. The full search also reports an index that cannot be read.
        guard (try? store.index.read(\.unreadable.isEmpty)) == true else { return removeUnneeded() }
        do throws(StoreError) { return try release(try store.removeUnnamed(parts, kept: spared)) } catch {
            log.log(.warning, "blobs stay until the next removal", ["error": "\(error)"])
            return 0
        }
    }

    /// Removes blobs that no image names, including those that earlier stops have left, and images that a power cut
    /// tore. Returns the bytes freed.
    func removeUnneeded() -> UInt64 { sweep(sparing: resumable()) }

    private func sweep(sparing kept: Set<Digest>) -> UInt64 {
        do throws(StoreError) {
            for (digest, reason) in try store.removeTornImages() {
                log.log(.warning, "partly written image removed", ["image": "\(digest)", "reason": reason])
            }
            return try release(try store.removeUnnamedBlobs(kept: spared.union(kept)))
        } catch {
            log.log(.warning, "blobs stay until the next removal", ["error": "\(error)"])
            return 0
        }
    }

    private func release(_ removal: (blobs: [RemovedBlob], bytes: UInt64)) throws(StoreError) -> UInt64 {
        var truncated: [File] = []
        defer { free(removal.blobs.compactMap(\.data), truncating: truncated) }
        for blob in removal.blobs {
            if try release(blob), truncates, let data: File = blob.open?.data { truncated.append(data) }
        }
        // A built image may keep the blob of a layer that has gone. There is nothing to prove any more.
        for open in blobs.all where open.blob.isAttested && !hasLayer(open.blob.key) {
            open.blob.noteProven()
            if open.blob.isFullyCached { syncer.markFullyCached(open) }
        }
        return removal.bytes
    }

    /// Frees the space of removed files without the turn, since that takes seconds for a large one.
    private func free(_ removed: [File], truncating truncated: [File]) {
        guard !removed.isEmpty || !truncated.isEmpty else { return }
        // The job closes the files itself, since it may still exist when the reply is sent.
        let open: Mutex<[File]> = Mutex(removed)
        let job: @Sendable () -> Void = {
            for file in truncated { tolerating("cannot free the space of a removed blob") { try file.truncate(to: 0) } }
            open.withLock { $0 = [] }
        }
        if !cleanups.add(job) { job() }
    }

    private func hasLayer(_ key: ResidencyMap.Key) -> Bool {
        let name: String = StoreDirectory.name(key)
        // Most incomplete blobs are those of an image's own layers, which the index knows without the disk.
        let isNamed: Bool? = tolerating("cannot list the images") {
            try store.index.read { table in
                table.byLayer[key.blob]?.first.flatMap { table.parts[$0] }?.blobs.contains(name) == true
            }
        }
        return isNamed == true || store.trust.isAttested(blob: key)
    }

    /// Closes files that were removed or replaced on disk, so that the next try opens the files that are there.
    func forgetMisplaced() {
        do throws(StoreError) { for blob in try store.blobs.forgetMisplaced() { _ = try release(blob) } } catch {
            log.log(.warning, "files that were replaced stay open until the next worker", ["error": "\(error)"])
        }
    }

    /// Returns whether the blob was served, and so has lost its mark.
    private func release(_ blob: RemovedBlob) throws(StoreError) -> Bool {
        let served: OpenBlob? = blob.open.flatMap(blobs.close)
        do throws(SystemError) {
            if let served { try engine.unmark(served.blob.data, in: served.shard) }
            // The file's mark goes when the last descriptor is closed.
            for name in blob.keptNames { try supervisor.drop(name) }
        } catch { throw StoreError(error, "release a removed blob") }
        return served != nil
    }
}

/// Layers that chunkd has brought, and whose image is not here yet, with the time when it last counted on them. Removals
/// spare them for a day: chunkd may fetch other layers of the image meanwhile, or never open it.
final class NewLayers: Sendable {
    private let layers: Mutex<[Digest: Monotonic]> = Mutex([:])
    private static let milliseconds: Int = 86_400_000
    /// Whether the disk may have layers that were new when chunkd or the last worker ended.
    let areAbandoned: Atomic<Bool> = Atomic(true)
    /// Layers whose image was removed, and on which no download has counted since.
    private let released: Mutex<Set<Digest>> = Mutex([])

    func note(_ layer: Digest) {
        layers.withLock { $0[layer] = .now }
        released.withLock { _ = $0.remove(layer) }
    }

    func release(_ unneeded: [Digest]) {
        released.withLock { $0.formUnion(Set(unneeded).subtracting(spared(at: .now))) }
    }

    func noteRemoved(_ gone: [Digest]) { released.withLock { $0.subtract(gone) } }

    /// Those of all stored layers that may belong to a download. Released layers that are gone are forgotten.
    func unreleased(among stored: [Digest]) -> [Digest] {
        released.withLock { released in
            released.formIntersection(stored)
            return stored.filter { !released.contains($0) }
        }
    }

    func forget(where isGone: (Digest) -> Bool) { layers.withLock { $0 = $0.filter { !isGone($0.key) } } }

    func abandon(where isGone: (Digest) -> Bool) {
        forget(where: isGone)
        areAbandoned.store(true, ordering: .relaxed)
    }

    func spared(at now: Monotonic) -> Set<Digest> {
        layers.withLock { layers in
            layers = layers.filter { now < $0.value.adding(milliseconds: Self.milliseconds) }
            return Set(layers.keys)
        }
    }
}

import ChunkModel
import Glibc
import LinuxSystem
import Synchronization

/// Removes images, and the blobs and layers that no image names. The caller holds `ImageAdmin.turn`.
struct ImageRemover {
    let store: Store
    let blobs: BlobTable
    let mounts: ImageMounts
    let engine: any Engine
    let keeper: KeeperClient
    let syncer: Syncer
    let log: GateLog
    let newLayers: NewLayers = NewLayers()

    func remove(_ digest: Digest) throws(StoreError) -> UInt64 {
        try mounts.requireUnused(digest)
        let bytes = try store.images.remove(digest) + removeUnneeded()
        log.log(.info, "removed", ["image": "\(digest)", "bytes": "\(bytes)"])
        return bytes
    }

    /// Removes the layers of failed pulls, and returns the bytes freed. `list` has a line for each layer that stays.
    func removeLayers(but list: File?) throws(StoreError) -> UInt64 {
        guard let bytes = try? list?.contents(limit: Limits.maxManifestSize) else {
            throw StoreError(.limit, "the list of layers is missing or too long", errno: EINVAL)
        }
        let kept = Set(
            bytes.split(separator: 0x0A, maxSplits: 1 << 16).compactMap {
                Digest(hex: String(decoding: $0, as: UTF8.self))
            })
        newLayers.forget { !kept.contains($0) }
        return removeUnneeded()
    }

    /// Removes blobs that no image names, including those that earlier stops have left, and images that a power cut
    /// tore. Returns the bytes freed.
    func removeUnneeded() -> UInt64 {
        do throws(StoreError) {
            for (digest, reason) in try store.removeTornImages() {
                log.log(.warning, "partly written image removed", ["image": "\(digest)", "reason": reason])
            }
            return try removeUnnamedBlobs()
        } catch {
            log.log(.warning, "blobs stay until the next removal", ["error": "\(error)"])
            return 0
        }
    }

    private func removeUnnamedBlobs() throws(StoreError) -> UInt64 {
        let (removed, bytes) = try store.removeUnnamedBlobs(kept: newLayers.spared(at: .now))
        for blob in removed { try release(blob) }
        // A built image may keep the blob of a layer that has gone. There is nothing to prove any more.
        for open in blobs.all where open.blob.isVouched && !store.trust.isVouched(blob: open.blob.key) {
            open.blob.noteProven()
            if open.blob.isGraduated { syncer.graduate(open) }
        }
        return bytes
    }

    /// Closes files that were removed or replaced on disk, so that the next try opens the files that are there.
    func forgetMisplaced() {
        do throws(StoreError) { for blob in try store.blobs.forgetMisplaced() { try release(blob) } } catch {
            log.log(.warning, "files that were replaced stay open until the next worker", ["error": "\(error)"])
        }
    }

    private func release(_ blob: RemovedBlob) throws(StoreError) {
        do throws(SystemError) {
            if let open = blob.open, let served = blobs.close(open) { try engine.unmark(open.data, in: served.shard) }
            // The file's disk space and its mark go when the last descriptor is closed.
            for name in blob.keptNames { try keeper.drop(name) }
        } catch { throw StoreError(error, "release a removed blob") }
    }
}

/// Layers that chunkd has brought, and whose image is not here yet, with the time when it last counted on them. Removals
/// spare them for a day: chunkd may fetch other layers of the image meanwhile, or never open it.
final class NewLayers: Sendable {
    private let layers: Mutex<[Digest: Monotonic]> = Mutex([:])
    private static let milliseconds: Int = 86_400_000

    func note(_ layer: Digest) { layers.withLock { $0[layer] = .now } }

    func forget(where isGone: (Digest) -> Bool) { layers.withLock { $0 = $0.filter { !isGone($0.key) } } }

    func spared(at now: Monotonic) -> Set<Digest> {
        layers.withLock { layers in
            layers = layers.filter { now < $0.value.adding(milliseconds: Self.milliseconds) }
            return Set(layers.keys)
        }
    }
}

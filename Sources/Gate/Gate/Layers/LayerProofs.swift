import ChunkCore
import LinuxSystem
import Synchronization

/// Puts the archives of complete layers together and hashes them, since only their indexers have attested them.
struct LayerProofs: Sendable {
    let images: ImageAdmin
    let syncer: Syncer
    let counters: GateCounters
    let log: GateLog
    /// Proofs read whole layers, for which chunkd's requests must not wait. No reader waits for them either, so they
    /// leave half of the CPUs to others.
    let queues: SerialQueues<Digest> = SerialQueues("proofs", threads: min(Processors.usable / 2, 16), capacity: 256)

    func add(_ open: OpenBlob) {
        // If the queue is full, the layer is proven by a later process. Until then its reads ask this one.
        _ = queues.add(open.blob.key.blob) { _ in
            defer { if open.blob.file == nil { open.copied.noteReloaded() } }
            do throws(StoreError) { try prove(open) } catch {
                // A removal truncates the file under a proof that is running.
                guard images.blobs[open.handle] === open else { return }
                log.log(
                    .warning, "layer verification failed", ["layer": "\(open.blob.key.blob)", "error": "\(error)"])
            }
        }
    }

    private func prove(_ open: OpenBlob) throws(StoreError) {
        let (store, layer) = (images.store, open.blob.key.blob)
        if store.trust.isInvalid(layer) { return }
        if try !store.layers.prove(open.blob) {
            // The disk may be at fault. Damaged chunks are fetched again, and the proof follows.
            for first in stride(from: 0, to: open.blob.boundaries.count, by: GateProtocol.maxVerifyChunks) {
                let result = try images.turn.withLock { _ throws(StoreError) in
                    try images.verification.verify(open.handle, first: first, count: GateProtocol.maxVerifyChunks)
                }
                guard case .verified(_, _, absent: 0, bad: []) = result else { return }
            }
            // Damage may also have been repaired since the first try.
            guard try store.layers.prove(open.blob) else { return reject(open) }
        }
        syncer.markFullyCached(open)
        log.log(.info, "layer verified", ["layer": "\(layer)"])
    }

    /// Taints the images of an invalid layer, and blames its indexer.
    func reject(_ open: OpenBlob) {
        let layer: Digest = open.blob.key.blob
        let indexer: String = images.store.trust.indexer(of: layer) ?? "unknown"
        images.turn.withLock { _ in
            images.verification.taintImages(of: open, "its layer \(layer) does not match what \(indexer) signed")
            blame(indexer, for: layer)
        }
    }

    /// Records that an indexer has attested an invalid layer.
    func blame(_ indexer: String, for layer: Digest) {
        do throws(SystemError) { try images.store.trust.distrust(indexer, for: layer) } catch {
            log.log(.warning, "distrust not written: the next worker will not know of it", ["error": "\(error)"])
        }
        counters.add(.falseVouchers)
        log.log(
            .error, "an indexer signed an index that does not match this layer: its indexes are no longer trusted",
            ["layer": "\(layer)", "indexer": indexer])
    }
}

import ChunkCore
import Glibc
import LinuxSystem

/// Hashes chunks on disk, and makes sure that damaged ones are not used any more.
struct Verification {
    let store: Store
    let blobs: BlobTable
    let mounts: ImageMounts
    let taints: Taints
    let counters: GateCounters
    let outbox: Outbox
    let syncer: Syncer
    let log: GateLog

    /// Hashes up to `GateProtocol.maxVerifyChunks` resident chunks. Damaged ones are absent when this returns: the next
    /// read of them is a miss, and chunkd has been told.
    func verify(_ handle: UInt32, first: Int, count: Int) throws(StoreError) -> GateProtocol.Event {
        let verified: GateProtocol.Event = try hash(handle, first: first, count: count)
        if case .verified(_, _, _, let bad) = verified, !bad.isEmpty, let open = blobs[handle] {
            requireGuards(of: open.blob.key)
        }
        return verified
    }

    private func hash(_ handle: UInt32, first: Int, count: Int) throws(StoreError) -> GateProtocol.Event {
        guard let open = blobs[handle], first <= open.blob.boundaries.count else {
            throw StoreError(.notFound, "no blob \(handle)", errno: ENOENT)
        }
        let blob = open.blob
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: Limits.maxChunkSize, alignment: 4096)
        defer { buffer.deallocate() }
        let end = min(blob.boundaries.count, first + min(count, GateProtocol.maxVerifyChunks))
        var checked: UInt32 = 0
        var bad: [Int] = []
        // Damaged chunks are discarded even if a later chunk cannot be checked.
        defer { if !bad.isEmpty { discard(bad, of: open) } }
        for chunk in first..<end where blob.resident.contains(chunk) {
            checked += 1
            if try !blob.verify(chunk, buffer: buffer) { bad.append(chunk) }
        }
        return .verified(
            blob: handle, checked: checked, absent: UInt32(end - first) - checked, bad: bad.map(UInt32.init))
    }

    private func discard(_ chunks: [Int], of open: OpenBlob) {
        counters.add(.verifyFailures, UInt64(chunks.count))
        log.log(
            .error, "chunks on disk are damaged: they are discarded and will be fetched again",
            ["blob": "\(open.blob.key.blob)", "chunks": chunks.map(String.init).joined(separator: " ")])
        do throws(SystemError) { try open.mark.discard(chunks) } catch {
            log.log(
                .error, "damaged chunks can still be read: the file cannot be marked",
                ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
        }
        syncer.sync(open)
        outbox.sendResidency(of: open)
        // The page cache may hold damaged pages of mounted images. Pages that a process has mapped stay until it ends.
        do throws(SystemError) { try PageCache.drop() } catch {
            log.log(.error, "page cache not dropped: damaged bytes may be read from it", ["error": "\(error)"])
        }
    }

    /// Checks the mounts of a blob in which damage was found. Their reads of the damaged chunks, which are absent now,
    /// must raise events. Mounts made by a release that did not mark complete blobs raise none and return the damaged
    /// bytes, so their images are tainted.
    private func requireGuards(of key: ResidencyMap.Key) {
        do throws(StoreError) {
            for image in store.images.loadable(among: try MountTable(store.directory).images) {
                guard image.blobs.contains(where: { $0.key == key }) else { continue }
                do throws(StoreError) {
                    try store.records.withBootstrap(of: image) { bootstrap throws(StoreError) in
                        try mounts.prove(image, bootstrap)
                    }
                } catch {
                    ToleratedErrors.note("a mount of a damaged blob failed its test", error)
                    taints.set(image.digest, "its reads cannot be intercepted, and part of it is damaged on disk")
                }
            }
        } catch { log.log(.error, "mounts of a damaged blob not tried", ["error": "\(error)"]) }
    }

    /// Taints the mounted images that rely on the layer of a blob.
    func taintImages(of open: OpenBlob, _ reason: String) {
        do throws(StoreError) {
            for image in store.images.loadable(among: try MountTable(store.directory).images)
            where image.layers.contains(where: { $0.key == open.blob.key }) {
                taints.set(image.digest, reason)
            }
        } catch { log.log(.error, "images not tainted", ["error": "\(error)"]) }
    }
}

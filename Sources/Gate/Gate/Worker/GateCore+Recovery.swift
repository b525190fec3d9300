import ChunkCore
import LinuxSystem

// The part of a start that comes before any event is read.
extension GateCore {
    /// Serves the images that are in use. `fresh`: no descriptor was kept, so no process has guarded the images for a
    /// while.
    ///
    /// The most harmful gaps are closed first. Missing marks come first, since each read without one may give zeros.
    /// Then comes the page cache, which may hold zeros in place of absent data. Everything that can fail comes last. No
    /// failure here ends the start: an image that cannot be served has its reads denied, and the others go on (I5).
    func recover(fresh: Bool) {
        let living: [Digest]
        do throws(StoreError) { living = try store.live.all() } catch {
            return log.log(.error, "images cannot be listed: their reads are denied", ["error": "\(error)"])
        }
        if fresh && !living.isEmpty && engine.needsMarks {
            for image in living { guardAgain(image) }
            dropCaches()
        }
        for image in living { resume(image, fresh: fresh) }
        guard fresh else { return }
        do throws(SystemError) { try Epoch.write(epoch, root: store.directory.root) } catch {
            log.log(.warning, "epoch not written", ["error": "\(error)"])
        }
    }

    /// Marks all backing files of an image. This needs only the files themselves, neither indexes nor maps.
    private func guardAgain(_ image: Digest) {
        do throws(StoreError) {
            for name in try store.blobDirectories(of: image) {
                do throws(SystemError) {
                    let data = try store.blobs.openData(inDirectory: name)
                    try engine.mark(data, in: engine.shard(for: try FileIdentity(descriptor: data.descriptor)))
                } catch { reportUnguarded(image, error) }
            }
        } catch { reportUnguarded(image, error) }
    }

    private func reportUnguarded(_ image: Digest, _ error: any Error) {
        log.log(.error, "a file of an image in use has no mark", ["image": "\(image)", "error": "\(error)"])
    }

    /// Drops the page cache, since it may hold zeros. This costs time, but only on a node whose gate was killed
    /// together with its supervisor.
    private func dropCaches() {
        do throws(SystemError) { try PageCache.drop() } catch {
            log.log(.error, "page cache not dropped: it may hold zeros", ["error": "\(error)"])
        }
    }

    /// Loads an image in use, so that its events are answered. Taints it if its readers may have seen zeros.
    private func resume(_ digest: Digest, fresh: Bool) {
        do throws(StoreError) {
            let image = try blobs.load(digest)
            var isHarmed = false
            for blob in image.blobs {
                let open = blobs.open(blob)
                do throws(SystemError) {
                    if blob.isFullyCached {
                        // The mark may have outlived the process that was about to remove it.
                        try engine.unmark(blob.data, in: open.shard)
                    } else {
                        try engine.mark(blob.data, in: open.shard)
                        isHarmed = isHarmed || (fresh && engine.needsMarks)
                    }
                } catch { throw StoreError(error, "mark blob \(blob.key.blob)") }
                isHarmed = isHarmed || blob.missingChunks > 0
            }
            if isHarmed, fresh || !images.taints.contains(digest) { taint(digest) }
        } catch {
            log.log(
                .error, "an image in use cannot be served: its reads fail", ["image": "\(digest)", "error": "\(error)"])
            if fresh { taint(digest) }
        }
    }

    private func taint(_ image: Digest) {
        images.taints.set(image, "the image was in use, partly fetched and unprotected; readers may have seen zeros")
    }
}

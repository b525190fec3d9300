import ChunkModel
import Glibc
import LinuxSystem
import PreContent
import Synchronization

// Mounting and unmounting. The caller holds the lock `turn`.
extension ImageAdmin {
    func entries() throws(StoreError) -> [MountEntry] {
        do throws(SystemError) { return try MountEntry.all() } catch { throw StoreError(error, "read mounts") }
    }

    func isMounted(_ digest: Digest, in entries: [MountEntry]) -> Bool {
        mounts(of: digest, in: entries).contains { $0.isOfImage }
    }

    private func mounts(of digest: Digest, in entries: [MountEntry]) -> [MountEntry] {
        let path = store.directory.mountPoint(digest)
        return entries.filter { $0.mountPoint == path }
    }

    func users() throws(StoreError) -> ImageUsers {
        do throws(SystemError) { return try ImageUsers.find(images: store.directory.root + "/images") } catch {
            throw StoreError(error, "find the users of images")
        }
    }

    /// A use of an image besides the gate's own mount; nil if there is none. A use that was found before is checked
    /// first, so that a garbage collection does not read all mount tables for each image.
    func user(of digest: Digest) throws(StoreError) -> String? {
        if let user = lastUsers.withLock({ $0 })?.confirmed(digest) { return user }
        let users = try users()
        lastUsers.withLock { $0 = users }
        return users[digest]
    }

    func mount(_ image: StoredImage) throws(StoreError) {
        try store.trust.refuseFalseLayers(among: image.layers)
        if isMounted(image.digest, in: try entries()) { return }
        let open = image.blobs.map { blobs.open($0) }
        try store.records.withBootstrap(of: image) { bootstrap throws(StoreError) in
            do throws(SystemError) {
                // The files are marked first. When the kernel opens a device, it decides whether reads of it will ever
                // raise events (law 1).
                let marks = try BlobMark.hold(open.map(\.mark))
                defer { marks.release() }
                try engine.mount(image, bootstrap: bootstrap)
            } catch { throw StoreError(error, "mount \(image.digest)") }
            do throws(StoreError) {
                try MountProof.require(image, open, bootstrap: bootstrap, hasEvents: engine.needsMarks)
            } catch {
                try? unmountFiles(of: image.digest, lazily: true)  // only the refusal is reported
                counters.add(.unguardedMounts)
                log.log(.error, "mount refused", ["image": "\(image.digest)", "error": "\(error)"])
                throw error
            }
        }
        log.log(.info, "mounted", ["image": "\(image.digest)", "path": image.mountPath])
    }

    /// Unmounts an image unless it is in use elsewhere. An image that does not load any more is unmounted as well.
    func unmount(_ digest: Digest) throws(StoreError) {
        guard isMounted(digest, in: try entries()) else { return }
        if let user = try user(of: digest) {
            throw StoreError(.busy, "image \(digest) is in use: \(user)", errno: EBUSY)
        }
        try detach(digest)
        log.log(.info, "unmounted", ["image": "\(digest)"])
        unmarkUnused(digest)
    }

    /// Removes the marks of blobs that no file system needs any more. Otherwise a backup that reads their files would
    /// make chunkd fetch all absent chunks. The next mount sets the marks again.
    private func unmarkUnused(_ digest: Digest) {
        do throws(StoreError) {
            guard let used = try store.live.blobsInUse() else { return }
            for blob in try load(digest).blobs where !used.contains(blob.key) {
                do throws(SystemError) { try engine.unmark(blob.data, in: blobs.open(blob).shard) } catch {
                    throw StoreError(error, "unmark blob \(blob.key.blob)")
                }
            }
        } catch { log.log(.warning, "marks left on an unmounted image", ["image": "\(digest)", "error": "\(error)"]) }
    }

    private func detach(_ digest: Digest) throws(StoreError) {
        do throws(SystemError) { try unmountFiles(of: digest) } catch {
            throw StoreError(error, "unmount \(digest)")
        }
    }

    /// Checks the mounts of a blob in which damage was found. Their reads of the damaged chunks, which are absent now,
    /// must raise events. Mounts made by a release that did not mark complete blobs raise none and return the damaged
    /// bytes, so their images are tainted.
    func requireGuards(of handle: UInt32) {
        guard let key = blobs[handle]?.blob.key else { return }
        do throws(StoreError) {
            for digest in mountedImages(in: try entries()) {
                let image = try load(digest)
                guard image.blobs.contains(where: { $0.key == key }) else { continue }
                do throws(StoreError) {
                    try store.records.withBootstrap(of: image) { bootstrap throws(StoreError) in
                        try MountProof.require(
                            image, image.blobs.map { blobs.open($0) }, bootstrap: bootstrap,
                            hasEvents: engine.needsMarks)
                    }
                } catch { taint(digest, "its reads cannot be intercepted, and part of it is damaged on disk") }
            }
        } catch { log.log(.error, "mounts of a damaged blob not tried", ["error": "\(error)"]) }
    }

    /// Taints the mounted images that rely on the layer of a blob.
    func taintImages(of open: OpenBlob, _ reason: String) {
        do throws(StoreError) {
            for digest in mountedImages(in: try entries())
            where try load(digest).layers.contains(where: { $0.key == open.blob.key }) {
                taint(digest, reason)
            }
        } catch { log.log(.error, "images not tainted", ["error": "\(error)"]) }
    }

    /// Records that readers of an image may have got wrong bytes, and may still get them.
    func taint(_ image: Digest, _ reason: String) {
        counters.add(.integrityGaps)
        log.log(
            .error, "integrity gap: \(reason). Restart the image's containers, then unmount it", ["image": "\(image)"])
        do throws(SystemError) { try taints.set(image) } catch {
            log.log(.warning, "taint not written: the next worker will not know of it", ["error": "\(error)"])
        }
    }

    /// Unmounts an image that has no users.
    func unmountFiles(of digest: Digest, lazily: Bool = false) throws(SystemError) {
        let target = store.directory.mountPoint(digest)
        if engine.blocksMounts { failReadsAhead(of: digest) }
        try engine.aside { () throws(SystemError) in try Mount.unmount(target, lazily: lazily) }
    }

    /// Ends what was read ahead for readers that are gone, since an unmount waits for it. Blobs that other images share are
    /// left alone, and wait for their deadline.
    private func failReadsAhead(of digest: Digest) {
        do throws(StoreError) {
            var shared: Set<ResidencyMap.Key> = []
            for other in try store.live.all() where other != digest {
                shared.formUnion(try load(other).blobs.map(\.key))
            }
            for blob in try load(digest).blobs where !shared.contains(blob.key) {
                let open = blobs.open(blob)
                open.shard.failAll(of: open)
            }
        } catch { log.log(.warning, "an unmount may wait for reads", ["image": "\(digest)", "error": "\(error)"]) }
    }

    /// Brings mounts back whose device files went when all of our processes were killed. Loop devices get the new files.
    /// Other mounts are made again: containers that stand on the old one get errors until they are started again.
    func reviveMounts(isFresh: Bool) {
        turn.withLock { _ in
            for open in blobs.all {
                // A predecessor may have ended before it let go of a complete blob.
                do throws(SystemError) {
                    if isFresh { try open.mark.renew() } else { try? open.mark.removeIfComplete() }
                } catch {
                    log.log(
                        .error, "a loop device has no file", ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
                }
            }
            let entries: [MountEntry] = (try? entries()) ?? []
            for digest in mountedImages(in: entries)
            where engine.hasLost(digest, mounts: mounts(of: digest, in: entries), isFresh: isFresh) { revive(digest) }
        }
    }

    private func revive(_ digest: Digest) {
        do throws(SystemError) {
            try unmountFiles(of: digest, lazily: true)
            counters.add(.lostMounts)
            log.log(.warning, "image mounted again: restart its containers", ["image": "\(digest)"])
            mountAgain(digest)
        } catch { log.log(.error, "cannot remove a dead mount", ["image": "\(digest)", "error": "\(error)"]) }
    }

    // MARK: Stopping

    /// Unmounts everything, so that this process may end, and refuses all requests from then on. If a partly fetched
    /// image is in use, nothing changes and the reason is returned, since its readers would get zeros (docs/internals/kernel.md,
    /// law 12).
    func stop() -> String? {
        turn.withLock { isStopping in
            do throws(StoreError) {
                try unmountAll()
                isStopping = true
                return nil
            } catch { return error.message }
        }
    }

    private func unmountAll() throws(StoreError) {
        let entries = try entries()
        // Mounted images are added to those on disk, since a failing disk may not list them.
        let onDisk = (try? store.directory.imageDigests()) ?? []
        let mounted = mountedImages(in: entries)
        let guarded = Set(onDisk + mounted).filter { !isComplete($0, entries) }
        let users = try users()
        for digest in guarded.sorted() {
            if let user = users[digest] {
                throw StoreError(.busy, "image \(digest) is in use: \(user)", errno: EBUSY)
            }
        }
        var unmounted: [Digest] = []
        do throws(StoreError) {
            // A complete image needs no gate, so its users may go on.
            for digest in mounted where guarded.contains(digest) || users[digest] == nil {
                do throws(StoreError) {
                    try detach(digest)
                    unmounted.append(digest)
                } catch { if guarded.contains(digest) { throw error } }
            }
            // Some uses are in no mount table: open files on a mount that is gone, and mount namespaces without a
            // process.
            for digest in guarded.sorted() where store.live.isAlive(digest) {
                throw StoreError(.busy, "image \(digest) is in use: \(Self.unnamedUse)", errno: EBUSY)
            }
        } catch {
            for digest in unmounted { mountAgain(digest) }
            throw error
        }
    }

    func mountedImages(in entries: [MountEntry]) -> [Digest] {
        let parent = store.directory.root + "/images/"
        return entries.filter { $0.isOfImage && $0.mountPoint.hasPrefix(parent) }
            .compactMap { Digest(hex: $0.mountPoint.dropFirst(parent.count).prefix { $0 != "/" }) }
    }

    private func isComplete(_ digest: Digest, _ entries: [MountEntry]) -> Bool {
        guard let image = try? load(digest) else { return false }
        return image.blobs.allSatisfy { $0.isGraduated }
            && engine.isIndependent(image, mounts: mounts(of: digest, in: entries))
    }

    func mountAgain(_ digest: Digest) {
        do throws(StoreError) { try mount(try load(digest)) } catch {
            log.log(
                .error, "image not mounted again after a refused stop", ["image": "\(digest)", "error": "\(error)"])
        }
    }
}

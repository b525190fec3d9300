import ChunkModel
import Glibc
import ImageFormat
import LinuxSystem
import PreContent
import Synchronization

/// Opens, mounts, verifies and removes images, one at a time. So no image is mounted while it is being removed, and the
/// number in /sys/class/bdi/erofs-N of a new mount is found by looking before and after the mount.
final class ImageAdmin: Sendable {
    let store: Store
    let blobs: BlobTable
    let counters: GateCounters
    let log: GateLog
    let engine: any Engine
    let taints: Taints
    /// The uses of an image that no mount table shows. For containers in user namespaces, containerd leaves out the
    /// names of the file systems below them.
    static let unnamedUse =
        "a container or an overlay uses it, a process has one of its files open, or a mount namespace without a process "
        + "holds it"
    /// The uses of images that the last search found.
    let lastUsers = Mutex<ImageUsers?>(nil)
    /// Layers that chunkd has brought, and whose image is not here yet, with the time when it last counted on them. Removals
    /// spare them for a day: chunkd may fetch other layers of the image meanwhile, or never open it.
    let newLayers = Mutex<[Digest: Monotonic]>([:])
    private static let newLayerMilliseconds = 86_400_000
    /// Held while images are changed. The value is true once this process is about to end.
    let turn = Mutex(false)
    private let outbox: Outbox
    private let keeper: KeeperClient
    private let verification: Verification
    private let syncer: Syncer

    init(
        store: Store, blobs: BlobTable, counters: GateCounters, outbox: Outbox, keeper: KeeperClient,
        verification: Verification, syncer: Syncer, log: GateLog, engine: any Engine
    ) {
        taints = Taints(store: store)
        self.store = store
        self.blobs = blobs
        self.counters = counters
        self.outbox = outbox
        self.keeper = keeper
        self.verification = verification
        self.syncer = syncer
        self.log = log
        self.engine = engine
    }

    /// Carries out one request and replies.
    func carryOut(_ request: GateProtocol.Request, _ number: Caller, _ files: [File]) {
        turn.withLock { isStopping in
            guard isStopping else { return perform(request, number, files) }
            outbox.send(.reply(errno: UInt32(EAGAIN), value: 0, message: "chunkgate is stopping"), number: number)
        }
    }

    private func perform(_ request: GateProtocol.Request, _ number: Caller, _ files: [File]) {
        do throws(StoreError) {
            switch request {
            case .openImage(let digest, let mount, let blobCount):
                let image = try open(digest, files, blobCount: Int(blobCount), mount: mount)
                outbox.send(.image(try info(image)), number: number)
            case .openNamed(let digest, let mount, let names):
                let image = try open(digest, files, blobCount: names.count, names: names, mount: mount)
                outbox.send(.image(try info(image)), number: number)
            case .openOrdinary(let digest, let mount):
                outbox.send(.image(try info(try openOrdinary(digest, files, mount: mount))), number: number)
            case .closeImage(let digest):
                try unmount(digest)
                outbox.send(.reply(errno: 0, value: 0, message: ""), number: number)
            case .list:
                let entries = try entries()
                for digest in try store.directory.imageDigests() { reportIfGood(digest, entries, number) }
                outbox.send(.end, number: number)
            case .verify(let handle, let first, let count):
                outbox.send(try verify(handle, first: Int(first), count: Int(count)), number: number)
            case .removeImage(let digest):
                outbox.send(.reply(errno: 0, value: try remove(digest), message: ""), number: number)
            case .removeLayers:
                outbox.send(.reply(errno: 0, value: try removeLayers(but: files.first), message: ""), number: number)
            case .bootstrapFile(let digest):
                let file = try store.records.bootstrap(of: digest)
                outbox.send(.reply(errno: 0, value: 0, message: ""), number: number, file: file)
            default: break
            }
        } catch {
            // A garbage collection asks to remove many images that are in use, and chunkd asks whether an image is here.
            // These refusals are normal, so they are not logged.
            let isQuestion = if case .openNamed = request { files.isEmpty && error.code == .notFound } else { false }
            if error.code != .busy, !isQuestion {
                log.log(.warning, "request refused", ["error": "\(error)", "code": error.code.rawValue])
            }
            outbox.send(.reply(errno: UInt32(error.errno), value: 0, message: error.message), number: number)
        }
    }

    func verify(_ handle: UInt32, first: Int, count: Int) throws(StoreError) -> GateProtocol.Event {
        let verified = try verification.verify(handle, first: first, count: count)
        if case .verified(_, _, _, let bad) = verified, !bad.isEmpty { requireGuards(of: handle) }
        return verified
    }

    private func reportIfGood(_ digest: Digest, _ entries: [MountEntry], _ number: Caller) {
        do throws(StoreError) {
            outbox.send(.image(info(try load(digest), in: entries)), number: number)
        } catch {
            // One bad image never hides the others (invariant I5).
            log.log(.warning, "image skipped", ["image": "\(digest)", "error": "\(error)"])
        }
    }

    /// Loads an image and serves its blobs.
    func load(_ digest: Digest) throws(StoreError) -> StoredImage {
        let image = try store.images.image(digest)
        for blob in image.blobs {
            let known = blobs.open(blob)
            if known.blob.mapCondition != .good { counters.add(.mapFallbacks) }
        }
        return image
    }

    /// Opens an image, and mounts it if `mount` is true. A missing image, or a damaged one that is not in use, is added
    /// from `files`. Without files the error is `.notFound`, and chunkd brings them.
    private func open(
        _ digest: Digest, _ files: [File], blobCount: Int, names: [Digest]? = nil, mount: Bool
    ) throws(StoreError) -> StoredImage {
        do throws(StoreError) { return try openKnown(digest, mount: mount) } catch {
            if error.code != .notFound {
                forgetMisplaced()
                guard error.isDamage, !store.live.isAlive(digest) else { throw error }
                log.log(.warning, "damaged image is replaced", ["image": "\(digest)", "error": "\(error)"])
            }
            guard !files.isEmpty else { throw StoreError(.notFound, error.message, errno: ENOENT) }
        }
        try add(digest, files, blobCount: blobCount, names: names)
        return try openKnown(digest, mount: mount)
    }

    /// Closes files that were removed or replaced on disk, so that the next try opens the files that are there.
    private func forgetMisplaced() {
        do throws(StoreError) { for blob in try store.blobs.forgetMisplaced() { try release(blob) } } catch {
            log.log(.warning, "files that were replaced stay open until the next worker", ["error": "\(error)"])
        }
    }

    func openKnown(_ digest: Digest, mount: Bool) throws(StoreError) -> StoredImage {
        let image = try load(digest)
        if mount { try self.mount(image) }
        return image
    }

    private func add(_ digest: Digest, _ files: [File], blobCount: Int, names: [Digest]?) throws(StoreError) {
        guard files.count == 2 + blobCount, blobCount <= Limits.maxBlobsPerImage else {
            throw StoreError(.manifestMismatch, "\(files.count) files for \(blobCount) blobs", errno: EINVAL)
        }
        for file in files where file.seals & 0xE != 0xE {
            throw StoreError(
                .manifestMismatch, "a file that is not a sealed memory file was passed", errno: EINVAL)
        }
        try blobs.requireRoom(for: files[2...], besides: try store.directory.imageDigests().count)
        _ = try store.images.add(
            digest, manifest: files[0], bootstrap: files[1], indexes: Array(files[2...]), names: names
        ) {
            map, sizes throws(StoreError) in
            try Self.validate(map, sizes)
        }
    }

    /// Checks a bootstrap completely before the kernel sees it, since the kernel trusts what it mounts.
    private static func validate(_ map: UnsafeRawBufferPointer, _ sizes: [UInt64]) throws(StoreError) {
        do {
            _ = try BootstrapValidator.validate(map, devices: sizes)
        } catch { throw StoreError(.invalidBootstrap, "bootstrap rejected: \(error)", errno: EINVAL) }
    }

    // MARK: Inspection and removal

    /// The description of an image for chunkd.
    func info(_ image: StoredImage) throws(StoreError) -> GateProtocol.ImageInfo { info(image, in: try entries()) }

    private func info(_ image: StoredImage, in entries: [MountEntry]) -> GateProtocol.ImageInfo {
        .init(
            manifest: image.digest, mounted: isMounted(image.digest, in: entries),
            tainted: taints.contains(image.digest) || store.trust.falseLayer(among: image.layers) != nil,
            bootstrapSize: image.bootstrapSize, path: image.mountPath,
            blobs: image.blobs.map { blob in
                .init(
                    handle: blobs.open(blob).handle, digest: blob.key.blob, rawSize: blob.boundaries.rawSize,
                    chunkCount: UInt32(blob.boundaries.count), residentCount: UInt32(blob.resident.count),
                    residentBytes: blob.residentBytes, graduated: blob.isGraduated)
            })
    }

    private func remove(_ digest: Digest) throws(StoreError) -> UInt64 {
        if isMounted(digest, in: try entries()) {
            throw StoreError(.busy, "image \(digest) is mounted: unmount it first", errno: EBUSY)
        }
        // Never unlink a file that a file system may still read (law 7).
        if store.live.isAlive(digest) {
            let user = try user(of: digest) ?? Self.unnamedUse
            throw StoreError(.busy, "image \(digest) is in use: \(user)", errno: EBUSY)
        }
        let bytes = try store.images.remove(digest) + removeUnneeded()
        log.log(.info, "removed", ["image": "\(digest)", "bytes": "\(bytes)"])
        return bytes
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

    /// Removes the leftovers of earlier stops, power cuts and failed pulls.
    func removeLeftovers() {
        turn.withLock { isStopping in
            guard !isStopping else { return }
            let bytes = removeUnneeded()
            if bytes > 0 { log.log(.info, "leftovers removed", ["bytes": "\(bytes)"]) }
        }
    }

    private func removeUnnamedBlobs() throws(StoreError) -> UInt64 {
        let (removed, bytes) = try store.removeUnnamedBlobs(
            kept: newLayers.withLock { layers in
                layers = layers.filter { Monotonic.now.milliseconds(since: $0.value) < Self.newLayerMilliseconds }
                return Set(layers.keys)
            })
        for blob in removed { try release(blob) }
        // A built image may keep the blob of a layer that has gone. There is nothing to prove any more.
        for open in blobs.all where open.blob.isVouched && !store.trust.isVouched(blob: open.blob.key) {
            open.blob.noteProven()
            if open.blob.isGraduated { syncer.graduate(open) }
        }
        return bytes
    }

    private func release(_ blob: RemovedBlob) throws(StoreError) {
        do throws(SystemError) {
            if let open = blob.open, let served = blobs.close(open) { try engine.unmark(open.data, in: served.shard) }
            // The file's disk space and its mark go when the last descriptor is closed.
            for name in blob.keptNames { try keeper.drop(name) }
        } catch { throw StoreError(error, "release a removed blob") }
    }
}

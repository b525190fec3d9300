import ChunkModel
import Glibc
import LinuxSystem
import Synchronization

/// Carries out chunkd's requests about images, one at a time. So no image is mounted while it is being removed.
final class ImageAdmin: Sendable {
    let store: Store
    let blobs: BlobTable
    let taints: Taints
    let mounts: ImageMounts
    let remover: ImageRemover
    let verification: Verification
    let opener: ImageOpener
    private let outbox: Outbox
    private let log: GateLog
    /// Held while images are changed. The value is true once this process is about to end.
    let turn = Mutex(false)

    init(store: Store, blobs: BlobTable, engine: any Engine, syncer: Syncer, _ context: EngineContext) {
        (self.store, self.blobs, outbox, log) = (store, blobs, context.outbox, context.log)
        taints = Taints(store: store, counters: context.counters, log: log)
        mounts = ImageMounts(
            store: store, blobs: blobs, engine: engine, syncer: syncer, counters: context.counters, log: log)
        remover = ImageRemover(
            store: store, blobs: blobs, mounts: mounts, engine: engine, keeper: context.keeper, syncer: syncer, log: log
        )
        opener = ImageOpener(store: store, blobs: blobs, mounts: mounts, remover: remover, log: log)
        verification = Verification(
            store: store, blobs: blobs, mounts: mounts, taints: taints, counters: context.counters, outbox: outbox,
            syncer: syncer, log: log)
    }

    /// Carries out one request and replies. `list` omits images with more than `maxBlobs`.
    func carryOut(_ request: GateProtocol.Request, _ number: Caller, _ files: [File], maxBlobs: Int) {
        turn.withLock { isStopping in
            guard isStopping else { return perform(request, number, files, maxBlobs) }
            outbox.send(.refused(EAGAIN, "chunkgate is stopping"), number: number)
        }
    }

    private func perform(_ request: GateProtocol.Request, _ number: Caller, _ files: [File], _ maxBlobs: Int) {
        do throws(StoreError) {
            switch request {
            case .openImage(let digest, let mount, let blobCount):
                let image = try opener.open(digest, files, blobCount: Int(blobCount), mount: mount)
                outbox.send(.image(try info(image)), number: number)
            case .openNamed(let digest, let mount, let names):
                let image = try opener.open(digest, files, blobCount: names.count, names: names, mount: mount)
                outbox.send(.image(try info(image)), number: number)
            case .openOrdinary(let digest, let mount):
                outbox.send(.image(try info(try opener.openOrdinary(digest, files, mount: mount))), number: number)
            case .closeImage(let digest):
                try mounts.unmount(digest)
                outbox.send(.done(), number: number)
            case .list:
                let table: MountTable = try MountTable(store.directory)
                for digest in try store.directory.imageDigests() { reportIfGood(digest, table, number, maxBlobs) }
                outbox.send(.end, number: number)
            case .verify(let handle, let first, let count):
                outbox.send(try verification.verify(handle, first: Int(first), count: Int(count)), number: number)
            case .removeImage(let digest):
                outbox.send(.done(try remover.remove(digest)), number: number)
            case .removeLayers:
                outbox.send(.done(try remover.removeLayers(but: files.first)), number: number)
            case .bootstrapFile(let digest):
                let file = try store.records.bootstrap(of: digest)
                outbox.send(.done(), number: number, file: file)
            default: break
            }
        } catch {
            // A garbage collection asks to remove many images that are in use, and chunkd asks whether an image is here.
            // These refusals are normal, so they are not logged.
            let isQuestion = if case .openNamed = request { files.isEmpty && error.code == .notFound } else { false }
            if error.code != .busy, !isQuestion {
                log.log(.warning, "request refused", ["error": "\(error)", "code": error.code.rawValue])
            }
            outbox.send(.refused(error.errno, error.message), number: number)
        }
    }

    private func reportIfGood(_ digest: Digest, _ table: MountTable, _ number: Caller, _ maxBlobs: Int) {
        do throws(StoreError) {
            let image: StoredImage = try blobs.load(digest)
            if image.blobs.count <= maxBlobs { outbox.send(.image(info(image, in: table)), number: number) }
        } catch {
            // One bad image never hides the others (invariant I5).
            log.log(.warning, "image skipped", ["image": "\(digest)", "error": "\(error)"])
        }
    }

    /// The description of an image for chunkd.
    func info(_ image: StoredImage) throws(StoreError) -> GateProtocol.ImageInfo {
        info(image, in: try MountTable(store.directory))
    }

    private func info(_ image: StoredImage, in table: MountTable) -> GateProtocol.ImageInfo {
        .init(
            manifest: image.digest, mounted: table.isMounted(image.digest),
            tainted: taints.contains(image.digest) || store.trust.falseLayer(among: image.layers) != nil,
            bootstrapSize: image.bootstrapSize, path: image.mountPath,
            blobs: image.blobs.map { blob in
                .init(
                    handle: blobs.open(blob).handle, digest: blob.key.blob, rawSize: blob.boundaries.rawSize,
                    chunkCount: UInt32(blob.boundaries.count), residentCount: UInt32(blob.resident.count),
                    residentBytes: blob.residentBytes, graduated: blob.isGraduated)
            })
    }

    /// Removes the leftovers of earlier stops, power cuts and failed pulls.
    func removeLeftovers() {
        turn.withLock { isStopping in
            guard !isStopping else { return }
            let bytes = remover.removeUnneeded()
            if bytes > 0 { log.log(.info, "leftovers removed", ["bytes": "\(bytes)"]) }
        }
    }

    /// Unmounts everything and refuses all requests from then on. Returns the reason if this process must not end.
    func stop() -> String? {
        turn.withLock { isStopping in
            do throws(StoreError) {
                try mounts.unmountAll()
                isStopping = true
                return nil
            } catch { return error.message }
        }
    }
}

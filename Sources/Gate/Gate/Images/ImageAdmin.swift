import ChunkCore
import Glibc
import LinuxSystem

/// Carries out chunkd's requests about images, one at a time. So no image is mounted while it is being removed.
final class ImageAdmin: Sendable {
    let store: Store
    let blobs: BlobTable
    let taints: Taints
    let mounts: ImageMounts
    let remover: ImageRemover
    let verification: Verification
    let opener: ImageOpener
    let reports: ImageReports
    let pulls: Pulls
    let builds: BootstrapBuilds
    let cleanups: Cleanups
    /// Sync large models before they are mounted.
    let syncs: SerialQueues<Digest> = SerialQueues("model-syncs", threads: 4, capacity: 256)
    private let syncer: Syncer
    private let outbox: Outbox
    private let log: GateLog
    let turn = ImageTurn()

    init(store: Store, blobs: BlobTable, engine: any Engine, syncer: Syncer, _ context: EngineContext) {
        (self.store, self.blobs, outbox, log) = (store, blobs, context.outbox, context.log)
        self.syncer = syncer
        cleanups = Cleanups(turn: turn)
        taints = Taints(store: store, counters: context.counters, log: log)
        mounts = ImageMounts(
            store: store, blobs: blobs, engine: engine, syncer: syncer, counters: context.counters, log: log)
        remover = ImageRemover(
            store: store, blobs: blobs, mounts: mounts, engine: engine, supervisor: context.supervisor, syncer: syncer,
            cleanups: cleanups, log: log
        )
        opener = ImageOpener(store: store, blobs: blobs, mounts: mounts, remover: remover, log: log)
        reports = ImageReports(store: store, blobs: blobs, mounts: mounts, taints: taints, log: log)
        pulls = Pulls(opener: opener, reports: reports, counters: context.counters, outbox: outbox)
        builds = BootstrapBuilds(store: store, turn: turn)
        verification = Verification(
            store: store, blobs: blobs, mounts: mounts, taints: taints, counters: context.counters, outbox: outbox,
            syncer: syncer, log: log)
    }

    /// Carries out one request and replies. `list` omits images with more than `maxBlobs`.
    /// - Parameter refusal: called with the turn, before the request is carried out.
    func carryOut(
        _ request: GateProtocol.Request, _ number: Caller, _ files: [File], maxBlobs: Int,
        built: BuiltBootstrap? = nil, isSynced: Bool = false, refusal: () -> GateProtocol.Event? = { nil }
    ) {
        turn.withLock { isStopping in
            if isStopping { return outbox.send(.refused(EAGAIN, "chunkgate is stopping"), number: number) }
            if let refusal: GateProtocol.Event = refusal() { return outbox.send(refusal, number: number) }
            // The next chunkd may have listed the images during the build or the sync, and would not know of this one.
            if built != nil || isSynced, outbox.hasSuccessor(number) { return }
            perform(request, number, files, maxBlobs, built, isSynced: isSynced)
        }
    }

    private func perform(
        _ request: GateProtocol.Request, _ number: Caller, _ files: [File], _ maxBlobs: Int, _ built: BuiltBootstrap?,
        isSynced: Bool
    ) {
        var opener: ImageOpener = self.opener
        opener.isSynced = isSynced
        func reply(afterRemoving remove: () throws(StoreError) -> UInt64) throws(StoreError) {
            try cleanups.reply(
                to: { () throws(StoreError) in .done(try remove()) },
                with: { [outbox] in outbox.send($0, number: number) })
        }
        func answer(_ outcome: ImageOpener.Outcome) throws(StoreError) {
            switch outcome {
            case .opened(let image): outbox.send(.image(try reports.info(image)), number: number)
            case .lacks(let recipe):
                try builds.add(recipe) { [self] in carryOut(request, number, files, maxBlobs: maxBlobs, built: $0) }
            case .unsynced(let digest, let open):
                let isQueued: Bool = syncs.add(digest) { [self] _ in
                    for blob in open { syncer.sync(blob) }
                    carryOut(request, number, files, maxBlobs: maxBlobs, isSynced: true)
                }
                guard isQueued else { throw StoreError(.busy, "too many models are being synced", errno: EAGAIN) }
            }
        }
        do throws(StoreError) {
            switch request {
            case .openImage(let digest, let mount, let blobCount):
                if !mount, files.isEmpty, let partial = reports.info(ofPull: digest) {
                    return outbox.send(.image(partial), number: number)
                }
                try answer(try opener.open(digest, files, blobCount: Int(blobCount), mount: mount, with: built))
            case .openNamed(let digest, let mount, let names):
                try answer(
                    try opener.open(digest, files, blobCount: names.count, names: names, mount: mount, with: built))
            case .openOCIImage(let digest, let mount):
                try answer(try opener.openOCIImage(digest, files, mount: mount, with: built))
            case .openPull(let digest):
                try pulls.open(digest, files)
                outbox.send(.image(reports.state(of: digest)), number: number)
            case .keepImages where files.isEmpty:
                let list: [UInt8] = StoreFiles.list(of: try store.withheldImages())
                let file: File = try attempt("list the withheld images") { () throws(SystemError) in
                    let file: File = try File.memory(name: "withheld")
                    try file.writeAll(list, at: 0)
                    return file
                }
                outbox.send(.done(), number: number, file: file)
            case .keepImages:
                store.kept.replace(with: try StoreFiles.digests(in: files[0]))
                // A chunkd that knows nothing of withheld images releases none.
                try store.withheld.replace(
                    with: files.count > 1 ? StoreFiles.digests(in: files[1]) : store.withheldImages())
                outbox.send(.done(), number: number)
            case .closeImage(let digest):
                try mounts.unmount(digest)
                outbox.send(.done(), number: number)
            case .list:
                try reports.each { if $0.blobs.count <= maxBlobs { outbox.send(.image($0), number: number) } }
                outbox.send(.end, number: number)
            case .verify(let handle, let first, let count):
                outbox.send(try verification.verify(handle, first: Int(first), count: Int(count)), number: number)
            case .removeImage(let digest):
                try reply { () throws(StoreError) in try remover.remove(digest) }
            case .removeLayers:
                try reply { () throws(StoreError) in try remover.removeLayers(but: files.first) }
            case .bootstrapFile(let digest):
                let file = try store.records.bootstrap(of: try fileSystem(ofLayer: digest) ?? digest)
                outbox.send(.done(), number: number, file: file)
            default: break
            }
        } catch {
            // A garbage collection asks to remove many images that are in use, and chunkd asks whether an image is here.
            // These refusals are normal, so they are not logged.
            let isQuestion: Bool =
                switch request {
                case .openNamed, .openImage, .removeImage: files.isEmpty && error.code == .notFound
                default: false
                }
            if error.code != .busy, !isQuestion {
                log.log(.warning, "request refused", ["error": "\(error)", "code": error.code.rawValue])
            }
            outbox.send(.refused(error.errno, error.message), number: number)
        }
    }

    /// A file system that shows only this layer; nil if there is none.
    private func fileSystem(ofLayer diffID: Digest) throws(StoreError) -> Digest? {
        try store.index.read { table in table.byLayer[diffID]?.first { table.parts[$0]?.chain != nil } }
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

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
    let opener: StoredImageOpener
    let reports: ImageReports
    let pulls: Pulls
    let builds: BootstrapBuilds
    let cleanups: Cleanups
    let reservations: Reservations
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
        reservations = Reservations(store: store, blobs: blobs)
        taints = Taints(store: store, counters: context.counters, log: log)
        mounts = ImageMounts(
            store: store, blobs: blobs, engine: engine, syncer: syncer, counters: context.counters, log: log)
        remover = ImageRemover(
            store: store, blobs: blobs, mounts: mounts, engine: engine, supervisor: context.supervisor, syncer: syncer,
            cleanups: cleanups, log: log
        )
        opener = StoredImageOpener(store: store, blobs: blobs, mounts: mounts, remover: remover, turn: turn, log: log)
        reports = ImageReports(store: store, blobs: blobs, mounts: mounts, taints: taints, log: log)
        pulls = Pulls(opener: opener, reports: reports, counters: context.counters, outbox: outbox)
        builds = BootstrapBuilds(store: store, turn: turn)
        verification = Verification(
            store: store, blobs: blobs, mounts: mounts, taints: taints, counters: context.counters, outbox: outbox,
            syncer: syncer, log: log)
    }

    /// Runs a request with the turn. After each `SlowStep` that it throws, it is run again from its beginning, so that
    /// all of its checks are current. `refuse` gets any other error.
    func run(
        after results: StepResults = StepResults(),
        _ request: @escaping @Sendable (StepResults) throws(StoreError) -> Void,
        refuse: @escaping @Sendable (StoreError) -> Void
    ) {
        turn.withLock { isStopping in
            guard !isStopping else { return refuse(StoreError(.busy, "chunkgate is stopping", errno: EAGAIN)) }
            do throws(StoreError) { try request(results) } catch {
                guard let step: SlowStep = error.step else { return refuse(error) }
                var earlier: StepResults = results
                (earlier.isRepeated, earlier.built) = (true, nil)
                do throws(StoreError) {
                    try queue(step) { [self, earlier] update in
                        var next: StepResults = earlier
                        update(&next)
                        run(after: next, request, refuse: refuse)
                    }
                } catch { refuse(error) }
            }
        }
    }

    /// `resume` is called on the step's thread, with a function that adds the step's results.
    private func queue(
        _ step: SlowStep, resume: @escaping @Sendable ((inout StepResults) -> Void) -> Void
    ) throws(StoreError) {
        switch step {
        case .build(let recipe): try builds.add(recipe) { built in resume { $0.note(built) } }
        case .read(let image, let bytes, let work): try builds.add(reading: bytes, of: image) { resume(work) }
        case .sync(let image, let open):
            let isQueued: Bool = syncs.add(image) { [syncer] _ in
                for blob in open { syncer.sync(blob) }
                resume { $0.isSynced = true }
            }
            guard isQueued else { throw StoreError(.busy, "too many models are being synced", errno: EAGAIN) }
        }
    }

    /// Carries out one request and replies.
    /// - Parameter refusal: called with the turn, before the request is carried out.
    func carryOut(
        _ request: GateProtocol.Request, _ number: ReplyAddress, _ files: [File],
        refusal: @escaping @Sendable () -> GateProtocol.Event?
    ) {
        run { [self] results throws(StoreError) in
            if let refusal: GateProtocol.Event = refusal() { return outbox.send(refusal, number: number) }
            // The next chunkd may have listed the images during the step, and would not know of this one.
            if results.isRepeated, outbox.hasSuccessor(number) { return }
            try perform(request, number, files, results)
        } refuse: { [self] error in
            // A garbage collection asks to remove many images that are in use, and chunkd asks whether an image is here.
            // These refusals are normal, so they are not logged.
            let isQuestion: Bool =
                switch request {
                case .openNamed, .openImage, .removeImage: files.isEmpty && error.code == .notFound
                // containerd may have just removed the image.
                case .reserve: error.errno == ENOENT
                default: false
                }
            if error.code != .busy, !isQuestion {
                log.log(.warning, "request refused", ["error": "\(error)", "code": error.code.rawValue])
            }
            outbox.send(.refused(error.errno, error.message), number: number)
        }
    }

    private func perform(
        _ request: GateProtocol.Request, _ number: ReplyAddress, _ files: [File], _ results: StepResults
    ) throws(StoreError) {
        var opener: StoredImageOpener = self.opener
        opener.results = results
        func reply(afterRemoving remove: () throws(StoreError) -> UInt64) throws(StoreError) {
            try cleanups.reply(
                to: { () throws(StoreError) in .done(try remove()) },
                with: { [outbox] in outbox.send($0, number: number) })
        }
        func answer(_ image: StoredImage) throws(StoreError) {
            outbox.send(.image(try reports.info(image)), number: number)
        }
        switch request {
        case .openImage(let digest, let mount, let blobCount):
            if !mount, files.isEmpty, let partial = reports.info(ofPull: digest) {
                return outbox.send(.image(partial), number: number)
            }
            try answer(try opener.open(digest, files, blobCount: Int(blobCount), mount: mount))
        case .openNamed(let digest, let mount, let names):
            try answer(
                try opener.open(digest, files, blobCount: names.count, names: names, mount: mount))
        case .openOCIImage(let digest, let mount):
            try answer(try opener.openOCIImage(digest, files, mount: mount))
        case .openPull(let digest):
            try pulls.open(digest, files, with: opener)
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
        case .reserve(let keys): try reservations.reserve(keys) { [outbox] in outbox.send($0, number: number) }
        case .closeImage(let digest):
            try mounts.unmount(digest)
            outbox.send(.done(), number: number)
        case .list:
            try reports.each { outbox.send(.image($0), number: number) }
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

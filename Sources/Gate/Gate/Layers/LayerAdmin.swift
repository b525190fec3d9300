import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// Writes the layers of OCI images from the bytes of their archives or files. Requests about one layer are carried
/// out in their order, and different layers in parallel.
///
/// chunkd fetches and decompresses an archive. It has no say in what the layer contains: the archive's digest is the
/// layer's name, and everything else follows from the archive.
final class LayerAdmin: Sendable {
    /// Limit of layers that are written at once. Each takes 7 to 10 MiB of memory, and its thread 2 MiB.
    private static let maxDrafts = 16
    /// A request can take as long as its layer's maker chooses, so none waits for a thread: there is one for each draft,
    /// for each of the 16 layers that chunkd offers at once, and as many for short requests.
    static let maxThreads: Int = 3 * maxDrafts
    /// Limit of bytes of an archive in one request.
    private static let maxPiece = 16 << 20
    /// Bytes that are copied and hashed at once.
    static let stepSize: Int = 2 << 20

    private let images: ImageAdmin
    /// File with the authorities whose indexers may attest layers.
    private let authorities: String
    private let syncer: Syncer
    private let hasher: BatchHasher
    private let outbox: Outbox
    private let log: GateLog
    /// The requests by their layers. Work that concerns no layer has the key nil.
    private let lanes: SerialQueues<Digest?> = SerialQueues(
        "layers", threads: maxThreads, capacity: 256, bufferSize: stepSize)
    private let proofs: LayerProofs
    /// Layers that are being written. Only the jobs of its layer use a draft.
    private let drafts: Mutex<[Digest: any StagedDraft]> = Mutex([:])
    private let authoritiesFound = Atomic(0)
    private let areAuthoritiesUnusable = Atomic(false)

    init(
        images: ImageAdmin, syncer: Syncer, hashing: HashingMode, counters: GateCounters,
        outbox: Outbox, log: GateLog
    ) {
        self.images = images
        authorities = images.store.trust.authorities
        self.syncer = syncer
        hasher = .selected(by: hashing)
        self.outbox = outbox
        self.log = log
        proofs = LayerProofs(images: images, syncer: syncer, counters: counters, log: log)
    }

    func start() throws(SystemError) {
        syncer.onAttested.withLock { $0 = { [proofs] in proofs.add($0) } }
        authoritiesFound.store(countAuthorities(), ordering: .relaxed)
        try lanes.start()
        _ = lanes.add(nil) { [images] _ in images.store.directory.unfinished.remove(but: nil) }
        try proofs.queues.start()
        // An earlier process may have ended before a complete layer was proven.
        for open in images.blobs.all where open.blob.isAttested && open.blob.isComplete { proofs.add(open) }
    }

    /// Queues a request about layers; false when too many wait.
    func take(_ request: GateProtocol.Request, _ caller: ReplyAddress, _ files: [File]) -> Bool {
        lanes.add(Self.layer(of: request)) { [self] buffer in
            do throws(StoreError) {
                if case .resumeFile(let layer, let right) = request {
                    let (bytes, file): (UInt64, File?) = try resume(layer, right: right, buffer)
                    return outbox.send(.done(bytes), number: caller, file: file)
                }
                let file = try carryOut(request, files, buffer)
                outbox.send(.done(), number: caller, file: file)
            } catch {
                if ![EEXIST, ENOENT].contains(error.errno) {
                    log.log(.warning, "layer rejected", ["error": "\(error)", "code": error.code.rawValue])
                }
                outbox.send(.refused(error.errno, error.message), number: caller)
            }
        }
    }

    /// Forgets layers that are not complete, and those that no image has used, because chunkd has gone.
    func forgetAll() {
        // The busy layers are listed first, since a job that ends in between may leave a draft.
        let busy: [Digest] = lanes.busyKeys.compactMap { $0 }
        let layers: Set<Digest> = Set(busy).union(drafts.withLock { Array($0.keys) })
        images.remover.newLayers.abandon { _ in true }
        for layer in layers {
            // If the queue is full, the layer is forgotten with the next connection.
            _ = lanes.add(layer) { [self] _ in
                removeDraft(layer)
                images.remover.newLayers.abandon { $0 == layer }
            }
        }
    }

    private static func layer(of request: GateProtocol.Request) -> Digest? {
        switch request {
        case .beginLayer(let layer), .appendLayer(let layer, _), .endLayer(let layer), .offerLayer(let layer),
            .layerHeaders(let layer), .layerIndex(let layer), .resumeFile(let layer, _):
            layer
        case .beginFile(let file, _): file.layerID
        default: nil
        }
    }

    /// A draft deletes its files when it is released, which happens outside the lock.
    private func removeDraft(_ layer: Digest) {
        _ = drafts.withLock { $0.removeValue(forKey: layer) }
    }

    private func begin<New: StagedDraft>(_ layer: Digest, _ make: () throws(StoreError) -> New) throws(StoreError)
        -> New
    {
        removeDraft(layer)
        let draft: New
        do throws(StoreError) { draft = try make() } catch {
            // Removals must spare a layer that chunkd counts on.
            if error.errno == EEXIST { images.remover.newLayers.note(layer) }
            throw error
        }
        try drafts.withLock { drafts throws(StoreError) in
            guard drafts.count < Self.maxDrafts else {
                throw StoreError(.limit, "\(Self.maxDrafts) layers are being written", errno: EAGAIN)
            }
            drafts[layer] = draft
        }
        return draft
    }

    /// Refuses a layer before it is fetched if its image would be refused. One that a stored image or pull lists is a
    /// repair, and has its place.
    private func requireRoom(for layer: Digest, blobs: Int, chunks: Int) throws(StoreError) {
        let store: Store = images.store
        do throws(StoreError) {
            try images.blobs.requireRoom(blobs: blobs, chunks: chunks, besides: try store.imageCount())
        } catch {
            let hasImage: Bool = try store.index.read { $0.byLayer[layer] != nil }
            guard hasImage || store.pulls.table.withLock({ $0.lists(layer) }) else { throw error }
        }
    }

    private func resume(
        _ layer: Digest, right: Digest, _ buffer: UnsafeMutableRawBufferPointer
    ) throws(StoreError) -> (UInt64, File?) {
        let unfinished: UnfinishedFiles = images.store.directory.unfinished
        guard let draft = drafts.withLock({ $0[layer] }) as? FileDraft else {
            return (unfinished.size(layer, right: right), nil)
        }
        return (
            try draft.resume(unfinished.path(layer, right: right), in: unfinished.directory, buffer: buffer),
            draft.reader
        )
    }

    private func end(_ layer: Digest) throws(StoreError) {
        let draft: any StagedDraft = try self.draft(layer)
        drafts.withLock { $0[layer] = nil }
        let index: ChunkIndex = try draft.finish()
        if index.file != nil, images.store.layers.isUsable(layer), let stored = try images.store.layers.blob(of: layer)
        {
            try reconcile(images.blobs.open(stored), with: index)
        }
        images.store.layers.completeBlob(from: draft, index, turn: images.turn)
        let key: ResidencyMap.Key? = try images.store.layers.stage(draft, index)
        // A removal that is under way would take a layer that no image names yet.
        try images.turn.withLock { _ throws(StoreError) in
            if let blob = try images.store.layers.add(draft, index, as: key) {
                _ = images.blobs.open(blob)
                syncer.wrote(complete: true)
            }
            images.remover.newLayers.note(layer)
        }
        log.log(.info, "layer written", ["layer": "\(layer)"])
    }

    /// Completes a stored file from its finished draft. A file has only one valid index, so any other was falsely
    /// attested: that layer is removed, or this throws while images name it.
    private func reconcile(_ stored: OpenBlob, with index: ChunkIndex) throws(StoreError) {
        let key: ResidencyMap.Key = stored.blob.key
        guard key.index == SHA256.hash(index.chainedFile()) else {
            if !images.store.trust.isInvalid(key.blob) { proofs.reject(stored) }
            return try images.turn.withLock { _ throws(StoreError) in
                _ = images.remover.removeUnneeded()
                try images.store.trust.refuseInvalidLayers(among: [stored.blob])
            }
        }
        guard !stored.blob.isComplete else { return }
        try BlobStore.complete(stored.blob, index, from: images.store.directory.layer(key.blob).staged.path + "/data")
        for address in stored.shard.outstanding where address.blob == stored.handle {
            stored.shard.resolved(address, of: stored)
        }
        outbox.sendResidency(of: stored)
    }

    private func carryOut(
        _ request: GateProtocol.Request, _ files: [File], _ buffer: UnsafeMutableRawBufferPointer
    ) throws(StoreError) -> File? {
        switch request {
        case .beginLayer(let layer):
            _ = try begin(layer) { () throws(StoreError) -> LayerDraft in
                let draft: LayerDraft = try images.store.layers.begin(layer, hasher: hasher)
                try requireRoom(for: layer, blobs: 1, chunks: 1)
                return draft
            }
        case .beginFile(let file, let again):
            return try begin(file.layerID) { () throws(StoreError) -> FileDraft in
                let draft: FileDraft = try images.store.layers.begin(file, again: again)
                try requireRoom(for: file.layerID, blobs: 1, chunks: file.chunkCount)
                return draft
            }.reader
        case .appendLayer(let layer, count: 0): removeDraft(layer)
        case .appendLayer(let layer, let count):
            do throws(StoreError) { try append(try draft(layer), files.first, Int(count), buffer) } catch {
                removeDraft(layer)
                throw error
            }
        case .endLayer(let layer): try end(layer)
        case .offerLayer(let layer): try take(layer, files)
        case .layerHeaders(let layer): return try images.store.layers.headers(of: layer)
        case .layerIndex(let layer): return try images.store.layers.index(of: try images.store.layers.layer(layer))
        default: break
        }
        return nil
    }

    // MARK: - Attestations

    /// The number of authorities whose indexers may attest layers, as it was when this was last asked. It never waits for
    /// the disk.
    var authorityCount: Int {
        _ = lanes.add(nil) { [self] _ in authoritiesFound.store(countAuthorities(), ordering: .relaxed) }
        return authoritiesFound.load(ordering: .relaxed)
    }

    /// 0 when the file cannot be used, which is logged once. A missing or empty file means that no indexer is trusted.
    private func countAuthorities() -> Int {
        var (count, problem): (Int, String?) = (0, nil)
        do throws(SystemError) {
            let pem = try File(path: authorities, flags: O_RDONLY).contents(limit: LayerTrust.maxAuthorities)
            let found = AttestationAuthorities(pem: pem)
            count = found.count
            problem = found.problem
        } catch { problem = error.errno == ENOENT ? nil : "\(error)" }
        let isUnusable: Bool = problem != nil
        if !areAuthoritiesUnusable.exchange(isUnusable, ordering: .relaxed), let problem {
            log.log(
                .error, "no indexer is trusted, so no OCI image starts lazily", ["file": authorities, "error": problem])
        }
        return count
    }

    private func take(_ layer: Digest, _ files: [File]) throws(StoreError) {
        // An indexer's word must not replace a layer that is only unreadable.
        if try images.store.layers.contains(layer) {
            images.remover.newLayers.note(layer)
            throw StoreError(.busy, "layer \(layer) is already on this node", errno: EEXIST)
        }
        guard files.count >= 2 else { throw StoreError(.manifestMismatch, "files are missing", errno: EINVAL) }
        let attestation: LayerAttestation?
        let trusted: [UInt8]
        do throws(SystemError) {
            attestation = LayerAttestation(decoding: try files[1].contents(limit: LayerAttestation.maxBytes))
            trusted = try File(path: authorities, flags: O_RDONLY).contents(limit: LayerTrust.maxAuthorities)
        } catch {
            throw StoreError(.untrusted, "no indexer is trusted: \(authorities): \(error)", errno: EACCES)
        }
        if let key = attestation?.keyID, DistrustedKeys(pem: trusted).keys?.contains(key) == true {
            throw StoreError(
                .untrusted, "the index of layer \(layer) is signed with the distrusted key \(key)", errno: EACCES)
        }
        guard let attestation, attestation.diffID == layer,
            let signer = AttestationAuthorities(pem: trusted).signer(of: attestation)
        else {
            throw StoreError(
                .untrusted, "the index of layer \(layer) is not signed by an indexer of \(authorities)", errno: EACCES)
        }
        // Both would use the layer's staged directory.
        if attestation.isOfFile, drafts.withLock({ $0[layer] != nil }) {
            throw StoreError(.busy, "layer \(layer) is being written", errno: EBUSY)
        }
        try requireRoom(for: layer, blobs: files.count - 2, chunks: try BlobTable.chunkCount(of: files[2...]))
        let refusal = StoreError(.untrusted, "\(signer) has signed an invalid index", errno: EACCES)
        if images.store.trust.distrusts(signer) { throw refusal }
        let isValid: Bool = try images.store.layers.addAttested(
            attestation, by: signer, headers: files[0], index: files.dropFirst(2).first,
            dropDraft: { removeDraft(layer) },
            exclusively: { place throws(StoreError) in
                try images.turn.withLock { _ throws(StoreError) in
                    if images.store.trust.distrusts(signer) { throw refusal }
                    try place()
                    images.remover.newLayers.note(layer)
                }
            })
        guard isValid else {
            images.turn.withLock { _ in proofs.blame(signer, for: layer) }
            throw refusal
        }
        guard let index = attestation.index else { return }
        // An earlier image may have left the layer's data here. It proves nothing about these headers.
        let open = images.blobs.open(try images.store.blobs.blob(.init(blob: layer, index: index)))
        open.blob.noteAttested()
        if open.blob.isComplete { proofs.add(open) }
    }

    private func draft(_ layer: Digest) throws(StoreError) -> any StagedDraft {
        guard let draft = drafts.withLock({ $0[layer] }) else {
            throw StoreError(.notFound, "layer \(layer) is not being written", errno: ENOENT)
        }
        return draft
    }

    /// Copies the bytes out of chunkd's file first, which it could change.
    private func append(_ draft: any StagedDraft, _ file: File?, _ count: Int, _ buffer: UnsafeMutableRawBufferPointer)
        throws(StoreError)
    {
        guard let file, count <= Self.maxPiece else {
            throw StoreError(.limit, "a piece of \(count) bytes, limit \(Self.maxPiece)", errno: EINVAL)
        }
        var offset = 0
        while offset < count {
            let room = UnsafeMutableRawBufferPointer(rebasing: buffer.prefix(count - offset))
            do throws(SystemError) {
                guard try file.readAll(into: room, at: UInt64(offset)) == room.count else {
                    throw SystemError(EINVAL, "read", "the file is shorter than \(count) bytes")
                }
            } catch { throw StoreError(error, "read layer \(draft.layer)") }
            try draft.append(UnsafeRawBufferPointer(room))
            offset += room.count
        }
    }
}

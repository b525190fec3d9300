import AgentTelemetry
import ChunkCore
import Concurrency
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// An indexer that receives layers from nodes and serves their indexes: docs/internals/formats/lazy.md, "The indexer".
/// It never opens a connection. Thread-safe.
package final class ClusterIndexer: Sendable {
    package enum Event: Equatable, Sendable {
        /// All layers of an image are indexed.
        case made(image: String, layers: Int, indexBytes: UInt64)
        /// All files of a model are indexed.
        case madeFiles(model: String)
        case failed(image: String, error: String)
    }

    package struct Dependencies: Sendable {
        /// Reads the current signing certificate and key.
        let signer: @Sendable () throws -> IndexMaker.Signer
        /// The thread for requests, and those that read layers.
        let disk: WorkQueue
        let work: WorkQueue
        let metrics: AgentMetrics
        let now: @Sendable () -> ContinuousClock.Instant
        let pause: @Sendable (Duration) async -> Void
        let report: @Sendable (Event) -> Void

        package init(
            signer: @escaping @Sendable () throws -> IndexMaker.Signer, disk: WorkQueue, work: WorkQueue,
            metrics: AgentMetrics,
            now: @escaping @Sendable () -> ContinuousClock.Instant = { .now },
            pause: @escaping @Sendable (Duration) async -> Void = { try? await Task.sleep(for: $0) },
            report: @escaping @Sendable (Event) -> Void
        ) {
            (self.signer, self.disk, self.work, self.metrics) = (signer, disk, work, metrics)
            (self.now, self.pause, self.report) = (now, pause, report)
        }
    }

    /// A layer that one node has the exclusive right to upload.
    private struct Upload: Sendable {
        let peer: NodeName
        let offer: IndexProtocol.Offer
        let layer: IndexProtocol.Layer
        let record: Digest
        let signer: IndexMaker.Signer
        let intake: LayerIntake
        var received: UInt64 = 0
        var indexed: UInt64 = 0
        var lastPiece: ContinuousClock.Instant

        var isComplete: Bool { received == layer.size }
        var backlog: UInt64 { received - indexed }
        /// Bytes by which the intake's file will still grow.
        var unwritten: UInt64 { intake.capacity - min(intake.capacity, received) }
        /// Whether the file is more than half full, and could overflow.
        var isAhead: Bool { backlog > intake.capacity / 2 && layer.size - indexed > intake.capacity }
    }

    private struct State {
        var store: ClusterIndexStore
        var files: FileIndexer
        /// By the digest of the compressed layer. An entry stays until the layer is indexed.
        var uploads: [Digest: Upload] = [:]
        /// Layers that could not be indexed, by the names of their records.
        var failures: [Digest: ContinuousClock.Instant] = [:]

        /// Nil if the upload was abandoned, even if its layer is being uploaded again.
        func current(_ upload: Upload) -> Upload? {
            uploads[upload.layer.digest].flatMap { $0.intake === upload.intake ? $0 : nil }
        }
    }

    struct Refusal: Error {
        let status: Int
    }

    /// A response is delayed by at most 250 × 20 ms = 5 s, since a node waits only 20 s for it.
    static let (maxPauses, pause) = (250, Duration.milliseconds(20))
    /// Time without a piece after which another node may upload the layer.
    static let uploadTimeout: Duration = .seconds(30)
    /// Time for which a layer that could not be indexed is not requested again.
    static let failurePause: Duration = .seconds(600)
    /// Limit of remembered failures. When it is reached, all are forgotten.
    private static let maxFailures: Int = 4096
    /// Bytes that uploads leave free on the disk.
    private static let reserve: UInt64 = 256 << 20

    private let directory: String
    private let capacity: IndexerCapacity
    private let dependencies: Dependencies
    private let state: Mutex<State>

    /// Reads the cache's directory, so it blocks.
    package init(directory: String, cacheBytes: UInt64, capacity: IndexerCapacity, _ dependencies: Dependencies) throws
    {
        (self.directory, self.capacity, self.dependencies) = (directory, capacity, dependencies)
        let cache: IndexCache = try IndexCache(directory: directory, limit: cacheBytes)
        dependencies.metrics.indexerCacheBytes.set(cache.size)
        state = Mutex(State(store: ClusterIndexStore(cache), files: FileIndexer(dependencies)))
    }

    /// Answers a POST of a node whose name the handshake has proven.
    package func respond(to peer: NodeName, target: String, body: [UInt8]) async -> (status: Int, body: [UInt8]) {
        let response = await dependencies.disk.run { [self] () -> (status: Int, body: [UInt8]) in
            do { return (200, try state.withLock { try answer(peer, target, body, &$0) }) } catch let error as Refusal {
                return (error.status, [])
            } catch { return (503, Array("\(error)".utf8.prefix(IndexProtocol.maxQuerySize))) }
        }
        if response.status == 200 { await throttle(peer, after: target) }
        return response
    }

    private func answer(_ peer: NodeName, _ target: String, _ body: [UInt8], _ state: inout State) throws -> [UInt8] {
        func decoded<Value: Decodable>(_ type: Value.Type) throws -> Value {
            guard body.count <= IndexProtocol.bodyLimit(of: target), let value = try? OCIJSON.decode(type, from: body)
            else { throw Refusal(status: 400) }
            return value
        }
        let now: ContinuousClock.Instant = dependencies.now()
        state.uploads = state.uploads.filter { $0.value.isComplete || now - $0.value.lastPiece < Self.uploadTimeout }
        defer { dependencies.metrics.indexerCacheBytes.set(state.store.size) }
        switch target {
        case IndexProtocol.lookupPath:
            let image = try decoded(IndexProtocol.Lookup.self).image
            // While the key is being replaced, the old signatures are better than none.
            return try OCIJSON.encode(state.store.layers(of: image, signedBy: try? dependencies.signer()))
        case IndexProtocol.partPath:
            guard let piece = state.store.piece(try decoded(IndexProtocol.PartQuery.self)) else {
                throw Refusal(status: 404)
            }
            return piece
        case IndexProtocol.offerPath:
            return try OCIJSON.encode(try consider(try decoded(IndexProtocol.Offer.self), of: peer, &state))
        case FileIndexProtocol.lookupPath:
            return try OCIJSON.encode(
                try state.files.find(try decoded(FileIndexProtocol.Lookup.self), in: &state.store))
        case FileIndexProtocol.offerPath:
            let offer: FileIndexProtocol.Offer = try decoded(FileIndexProtocol.Offer.self)
            return try OCIJSON.encode(try state.files.consider(offer, of: peer, &state.store))
        default:
            guard target.hasPrefix(IndexProtocol.uploadPath) else { throw Refusal(status: 404) }
            let isFile: Bool = target.hasPrefix(FileIndexProtocol.prefix)
            let prefix: String = isFile ? FileIndexProtocol.prefix : IndexProtocol.uploadPath
            let words: [Substring] = target.dropFirst(prefix.count).split(separator: "/")
            guard words.count == 2, let layer = Digest(hex: words[0]), let offset = UInt64(words[1]) else {
                throw Refusal(status: 400)
            }
            if isFile {
                try state.files.receive(body, of: layer, at: offset, from: peer, &state.store)
            } else {
                try receive(body, of: layer, at: offset, from: peer, &state)
            }
            return []
        }
    }

    // MARK: - Objects in buckets

    package func store(statement: LayerAttestation) async throws {
        try await dependencies.disk.run { [self] in
            let signer: IndexMaker.Signer = try dependencies.signer()
            _ = try state.withLock { try $0.store.add(statement: statement, signer: signer) }
        }
    }

    package func statements(about objects: [Digest]) async -> [LayerAttestation?] {
        await dependencies.disk.run { [self] in
            let signer: IndexMaker.Signer? = objects.isEmpty ? nil : try? dependencies.signer()
            return objects.map { object in
                tolerating("cannot renew an attestation") {
                    try signer.flatMap { key in
                        try state.withLock { try $0.store.statement(about: object, signer: key) }
                    }
                }
            }
        }
    }

    // MARK: - Offers

    private func consider(
        _ offered: IndexProtocol.Offer, of peer: NodeName, _ state: inout State
    ) throws -> [IndexProtocol.LayerState] {
        guard let reference = try? Reference(offered.reference), reference.digest != nil,
            offered.layers.count <= Limits.maxBlobsPerImage
        else { throw Refusal(status: 400) }
        // A node uploads between its offers, so what it has left unfinished is abandoned.
        state.uploads = state.uploads.filter {
            $0.value.isComplete || $0.value.peer != peer || $0.value.offer.image != offered.image
        }
        var indexed: Set<IndexProtocol.Layer> = Set(state.store.layers(of: offered.image).map(\.layer))
        var states: [IndexProtocol.LayerState] = []
        for entry in offered.layers {
            let name: Digest = ClusterIndexStore.name(of: entry.layer, registry: reference.registry)
            let record: ClusterIndexStore.Record? = indexed.contains(entry.layer) ? nil : state.store.record(name)
            if let record, entry.proof == record.secret.proof(for: offered.image) {
                try link(entry.layer, record: name, to: offered, &state)
                indexed.insert(entry.layer)
            }
            if indexed.contains(entry.layer) {
                states.append(.indexed)
            } else if record != nil, entry.proof == nil {
                states.append(.prove)
            } else if !(1...IndexProtocol.maxLayerSize).contains(entry.layer.size)
                || state.failures[name].map({ dependencies.now() - $0 < Self.failurePause }) == true
            {
                states.append(.failed)
            } else {
                // After a wrong proof, the layer's bytes are the proof.
                let isGranted: Bool =
                    try entry.canUpload && !states.contains(.upload)
                    && beginUpload(entry.layer, record: name, of: offered, by: peer, &state)
                states.append(isGranted ? .upload : .wait)
            }
        }
        return states
    }

    private func link(
        _ layer: IndexProtocol.Layer, record: Digest, to offer: IndexProtocol.Offer, _ state: inout State
    ) throws {
        try state.store.link(layer, record: record, to: offer.image)
        let indexed: [IndexProtocol.IndexedLayer] = state.store.layers(of: offer.image)
        guard offer.isOfLayer != true, Set(indexed.map(\.layer)).isSuperset(of: offer.layers.map(\.layer)) else {
            return
        }
        dependencies.metrics.indexes["made"].increment()
        dependencies.report(
            .made(image: offer.reference, layers: indexed.count, indexBytes: indexed.reduce(0) { $0 + $1.parts.size }))
    }

    // MARK: - Uploads

    /// False when the node has to wait.
    private func beginUpload(
        _ layer: IndexProtocol.Layer, record: Digest, of offer: IndexProtocol.Offer, by peer: NodeName,
        _ state: inout State
    ) throws -> Bool {
        guard state.uploads[layer.digest] == nil, capacity.admits(layer, besides: state.uploads.values.map(\.layer))
        else { return false }
        let needed = state.uploads.values.reduce(min(layer.size, capacity.backlog)) { $0 + $1.unwritten }
        guard try FileSystemSpace(at: directory).free > needed + Self.reserve else {
            throw SystemError(ENOSPC, "upload", "\(directory) has no space for \(needed) bytes of layers")
        }
        let signer: IndexMaker.Signer = try dependencies.signer()
        let intake = try LayerIntake(
            layer, backlog: capacity.backlog, needsIndex: state.store.record(record) == nil,
            work: dependencies.work, in: directory)
        state.uploads[layer.digest] = Upload(
            peer: peer, offer: offer, layer: layer, record: record, signer: signer, intake: intake,
            lastPiece: dependencies.now())
        return true
    }

    private func receive(
        _ piece: [UInt8], of layer: Digest, at offset: UInt64, from peer: NodeName, _ state: inout State
    ) throws {
        guard var upload = state.uploads[layer], upload.peer == peer, upload.received == offset, !upload.isComplete
        else { throw Refusal(status: 409) }
        // Short pieces would let a node hold on to a layer without uploading it.
        guard UInt64(piece.count) == min(UInt64(IndexProtocol.pieceSize), upload.layer.size - offset) else {
            throw Refusal(status: 400)
        }
        guard upload.backlog + UInt64(piece.count) <= upload.intake.capacity else {
            throw SystemError(EAGAIN, "upload", "\(upload.backlog) bytes of the layer still wait to be indexed")
        }
        try upload.intake.store(piece, at: offset)
        dependencies.metrics.indexerReceivedBytes.increment(by: UInt64(piece.count))
        let wasIdle = upload.backlog == 0
        upload.received += UInt64(piece.count)
        upload.lastPiece = dependencies.now()
        state.uploads[layer] = upload
        if wasIdle { schedule(upload) }
    }

    /// Delays the response to a piece while its layer is uploaded faster than it is indexed.
    private func throttle(_ peer: NodeName, after target: String) async {
        for _ in 0..<Self.maxPauses {
            let isAhead = state.withLock { state in
                state.uploads.values.contains {
                    $0.peer == peer && $0.isAhead && target.hasPrefix(IndexProtocol.uploadPath + $0.layer.digest.hex)
                }
            }
            guard isAhead else { return }
            await dependencies.pause(Self.pause)
        }
    }

    // MARK: - Indexing

    /// A job is one piece, so layers take turns on the threads, and a small one passes large ones. A layer with a
    /// backlog has exactly one job.
    private func schedule(_ upload: Upload) { dependencies.work.post { [self] in indexPiece(of: upload) } }

    private func indexPiece(of upload: Upload) {
        // One node's wrong bytes must not keep other nodes from uploading the layer.
        var isAuthentic: Bool = false
        do {
            let end = try upload.intake.read(at: upload.indexed)
            guard end == upload.layer.size else { return advance(upload, to: end) }
            try upload.intake.verify()
            isAuthentic = true
            try finish(upload)
        } catch {
            state.withLock { state in
                if state.current(upload) != nil { state.uploads[upload.layer.digest] = nil }
                if state.failures.count >= Self.maxFailures { state.failures = [:] }
                if isAuthentic { state.failures[upload.record] = dependencies.now() }
            }
            dependencies.metrics.indexes["failed"].increment()
            dependencies.report(.failed(image: upload.offer.reference, error: "upload of \(upload.peer): \(error)"))
        }
    }

    private func advance(_ upload: Upload, to end: UInt64) {
        state.withLock { state in
            guard var current = state.current(upload) else { return }
            current.indexed = end
            state.uploads[upload.layer.digest] = current
            if current.backlog > 0 { schedule(current) }
        }
    }

    /// Signs and stores the index of a layer that was verified.
    private func finish(_ upload: Upload) throws {
        let made = try upload.intake.finish().map { ($0, try LayerSecret(headers: $0.headers, chunks: $0.chunks)) }
        try state.withLock { state in
            defer { dependencies.metrics.indexerCacheBytes.set(state.store.size) }
            if let (index, secret) = made {
                try state.store.add(index, secret, of: upload.layer.diffID, as: upload.record, signer: upload.signer)
            }
            state.uploads[upload.layer.digest] = nil
            try link(upload.layer, record: upload.record, to: upload.offer, &state)
        }
    }
}

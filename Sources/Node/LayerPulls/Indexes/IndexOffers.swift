import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import FetchScheduling
import Fetching
import Glibc
import ImageState
import Integrity
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Offers the layers that this node has to the cluster's indexer, and uploads those that it asks for:
/// docs/internals/formats/lazy.md, "The cluster store". No pull waits for this. Thread-safe.
package final class IndexOffers: Sendable {
    /// One offer's knowledge of a layer.
    private struct Progress {
        var layer: OCIImage.Layer
        var proof: Digest?
        /// Proofs and uploads that were begun.
        var attempts: Int = 0
        /// What is uploaded if the compressed layer is no longer on this node.
        var fallback: Fallback
        var isIndexed: Bool = false

        var isAbandoned: Bool { attempts >= IndexOffers.maxAttempts }
    }

    private enum Fallback {
        /// The layer is downloaded again.
        case registry
        /// Its uncompressed archive is put together from the stored layer.
        case archive(StoredArchive)
        /// It is left to its own offer.
        case nothing
    }

    package enum Outcome { case finished, advanced, waiting }

    /// Time for which an image is offered: the indexer, or this node's certificate, may come late. For a model it counts
    /// from the first of consecutive failures, since its uploads can take hours.
    private static let lifetime: Duration = .seconds(1800)
    /// The delays between offers while nothing advances.
    private static let backoff = Backoff(first: .milliseconds(250), limit: .seconds(15), jitter: 0.5)
    /// Time for which nodes that still have a compressed layer go before all others.
    private static let downloadDelay: Duration = .seconds(5)
    package static let maxAttempts: Int = 4
    /// Limit of images that are offered at once. Further ones are left to later pulls.
    private static let maxOffers: Int = 256
    /// Least size of a layer that is uploaded during its pull. A smaller one is indexed in about a second.
    private static let minEarlySize: UInt64 = 32 << 20

    private let indexer: IndexerClient
    private let spools: SpoolTable
    private let puller: LayerPuller
    private let node: ImageDependencies
    /// By manifest digest.
    private let offers: SingleFlight<Digest, Void> = SingleFlight()
    private let earlyOffers = SingleFlight<Digest, Void>()
    /// By the name of the layer's key.
    private let layerOffers: SingleFlight<Digest, Void> = SingleFlight()
    /// An upgraded node offers all its layers, a few at a time.
    private let layerSemaphore = KeyedSemaphore(each: 4, all: 8)
    private let isStopped: Mutex<Bool> = Mutex(false)

    package init(indexer: IndexerClient, spools: SpoolTable, puller: LayerPuller, node: ImageDependencies) {
        (self.indexer, self.spools, self.puller, self.node) = (indexer, spools, puller, node)
    }

    /// Begins to offer an image whose layers chunkgate has, unless that is under way.
    package func begin(_ manifest: ResolvedManifest) {
        isStopped.withLock { isStopped in
            guard !isStopped, offers.running.count < Self.maxOffers else { return }
            offers.begin(manifest.digest) { await self.run(manifest) }
        }
    }

    /// Begins to upload the large layers of a pull while they arrive. What that leaves undone is left to `begin`.
    package func begin(_ manifest: ResolvedManifest, during pull: ArrivingLayers) {
        let large: [OCIImage.Layer] = manifest.missingDiffIDs.filter { $0.descriptor.size >= Self.minEarlySize }
        isStopped.withLock { isStopped in
            guard !isStopped, !large.isEmpty, offers.running[manifest.digest] == nil else { return }
            earlyOffers.begin(manifest.digest) { try await self.upload(large, of: manifest, during: pull) }
        }
    }

    /// Begins to offer each layer of an open image that has a key and no attestation, until it has one or is removed.
    package func begin(layersOf manifest: ResolvedManifest, _ copies: LayerCopies) async {
        for layer in manifest.storedLayers where await !copies.hasAttestation(layer.pair) {
            guard let key = await copies.keys.held(layer.pair).first, !isStopped.withLock({ $0 }) else { continue }
            let source: PieceSource = puller.source(manifest.request.reference, for: manifest, peers: nil)
            layerOffers.begin(key.name) { [image = manifest.digest] in
                try? await self.earlyOffers.running[image]?.wait()
                try? await self.offers.running[image]?.wait()
                try await self.layerSemaphore.run(source.origin.name) { await self.run(layer, key, source, copies) }
            }
        }
    }

    package func isOffering(_ image: Digest) -> Bool { offers.running[image] != nil }

    package func stop() {
        isStopped.withLock { $0 = true }
        for offer in Array(offers.running.values) + layerOffers.running.values { offer.cancel() }
        for offer in earlyOffers.running.values { offer.cancel() }
    }

    /// Offers each layer when its first piece has arrived, the largest first.
    private func upload(_ layers: [OCIImage.Layer], of manifest: ResolvedManifest, during pull: ArrivingLayers)
        async throws
    {
        let reference: Reference = manifest.reference.byDigest(manifest.digest)
        var pending: [Digest] = layers.map(\.descriptor).sorted { $0.size > $1.size }.map(\.digest)
        while pull.isPulling, !pending.isEmpty {
            guard let next = pending.firstIndex(where: { pull.hasBegun($0, from: reference.name) }) else {
                try await Task.sleep(for: ArrivingLayers.pollInterval)
                continue
            }
            let blob: Digest = pending.remove(at: next)
            for (image, all) in IndexProtocol.groups(of: manifest.allLayers, manifest: manifest.bytes) {
                // The offer names all layers, or the indexer would report the image as indexed.
                let group: [OCIImage.Layer] = all.filter { manifest.request.scope?.contains($0.diffID) != false }
                guard let number = group.firstIndex(where: { $0.descriptor.digest == blob }) else { continue }
                func offer(canUpload: Bool) async throws -> Bool {
                    let offered: [IndexProtocol.OfferedLayer] = group.indices.map {
                        IndexProtocol.OfferedLayer(group[$0], proof: nil, canUpload: canUpload && $0 == number)
                    }
                    return try await indexer.offer(offered, of: image, named: reference).contains(.upload)
                }
                guard try await offer(canUpload: true) else { continue }
                // Background work can wait for its disk.
                let bypass: SpoolBypass? = manifest.request.priority.isBackground ? nil : SpoolBypass()
                let isComplete: Bool = try await pull.read(blob, through: bypass) {
                    try await indexer.upload($0, of: blob, at: $1)
                }
                // A further offer gives up the right to upload.
                if !isComplete { _ = try await offer(canUpload: false) }
            }
        }
    }

    private func run(_ manifest: ResolvedManifest) async {
        // An offer would abandon the running upload. If that fails, the offers below repeat it and report their errors.
        try? await earlyOffers.running[manifest.digest]?.wait()
        let reference: Reference = manifest.reference.byDigest(manifest.digest)
        let source: PieceSource = puller.source(reference, for: manifest, peers: nil)
        let mayDownload: Bool = manifest.layerKeys.isEmpty
        for (image, layers) in IndexProtocol.groups(of: manifest.allLayers, manifest: manifest.bytes) {
            // The layers that containerd has unpacked are left to a node that pulls them.
            var progress: [Progress] = layers.filter { manifest.request.scope?.contains($0.diffID) != false }
                .map { Progress(layer: $0, fallback: mayDownload ? .registry : .nothing) }
            await repeatOffer(of: reference, manifest.isModel ? .model : .image) { isLate in
                try await offer(&progress, of: image, source, isOfLayer: false, isLate: isLate)
            }
        }
        guard var files = await IndexFileOffer(manifest, indexer: indexer, node: node) else { return }
        await repeatOffer(of: reference, .model) { _ in try await files.step() }
    }

    /// Links a layer to its key, or has it indexed, and keeps the attestation for peers.
    private func run(_ layer: OCIImage.Layer, _ key: LayerKey, _ source: PieceSource, _ copies: LayerCopies) async {
        var progress: [Progress] = [Progress(layer: layer, fallback: .nothing)]
        await repeatOffer(of: source.origin, .layer) { isLate in
            guard await copies.keys.held(layer.pair).contains(key) else { return .finished }
            let outcome: Outcome = try await offer(
                &progress, of: key.indexerID, source, isOfLayer: true, isLate: isLate)
            if progress[0].isIndexed {
                try await keepAttestation(of: progress[0].layer, as: layer.pair, key, copies)
                return .finished
            }
            guard outcome == .finished, !progress[0].isAbandoned, case .nothing = progress[0].fallback else {
                return outcome
            }
            guard isLate else { return .waiting }
            // An incomplete layer is left to the nodes that have all of it.
            guard let archive = try await StoredArchive(layer.diffID, node, on: puller.work) else { return .finished }
            progress = [Progress(layer: layer.uncompressed(size: archive.size), fallback: .archive(archive))]
            return .advanced
        }
    }

    private func keepAttestation(
        of layer: OCIImage.Layer, as pair: LayerPair, _ key: LayerKey, _ copies: LayerCopies
    ) async throws {
        guard let parts = try await indexer.index(of: key.indexerID, layers: [layer])?.layers[layer.diffID] else {
            return
        }
        func read(_ kind: LazyIndex.Kind, _ part: Descriptor) async throws -> [UInt8] {
            try await indexer.part(part, of: layer.diffID, in: key.indexerID, limit: kind.limit)
        }
        let stored: File = try await puller.gate.layerHeaders(layer.diffID)
        let own: Digest = try await puller.work.run { SHA256.hash(try stored.contents(limit: Limits.maxBootstrapSize)) }
        await copies.keep(
            attestation: try await read(.attestation, parts.attestation),
            headers: own == parts.headers.digest ? nil : try await read(.headers, parts.headers), of: pair)
    }

    private enum Subject { case image, model, layer }

    /// - Parameter step: is told whether nodes with the compressed layer have had their turn.
    private func repeatOffer(
        of reference: Reference, _ subject: Subject, _ step: (_ isLate: Bool) async throws -> Outcome
    ) async {
        var deadline: ContinuousClock.Instant? = subject == .image ? .now + Self.lifetime : nil
        var backoff: Backoff = Self.backoff
        var firstAnswer: ContinuousClock.Instant?
        var hasFailed: Bool = false
        while deadline.map({ .now < $0 }) ?? true, !Task.isCancelled {
            do {
                let outcome: Outcome = try await step(firstAnswer.map { .now > $0 + Self.downloadDelay } ?? false)
                if subject == .model { deadline = nil }
                if firstAnswer == nil {
                    firstAnswer = .now
                    if subject != .layer { puller.metrics.indexes["asked"].increment() }
                }
                if outcome == .finished { return }
                if outcome == .advanced {
                    backoff = Self.backoff
                    continue
                }
            } catch let error as AgentError where subject == .layer && error.errno == ENOENT {
                // The layer was removed.
                return
            } catch {
                if !hasFailed, !Task.isCancelled {
                    if subject != .layer { puller.metrics.indexes["unasked"].increment() }
                    node.logger.log(
                        level: subject == .layer ? .info : .warning,
                        "offering an image to the indexer failed, and is retried",
                        metadata: ["image": "\(reference)", "error": "\(error)"])
                }
                hasFailed = true
                if subject == .model { deadline = deadline ?? .now + Self.lifetime }
            }
            // The jitter spreads out nodes that pulled at the same moment. Cancellation ends the loop.
            try? await Task.sleep(for: backoff.next())
        }
    }

    /// Sends one offer, and does what the answer asks for.
    private func offer(
        _ progress: inout [Progress], of image: Digest, _ source: PieceSource, isOfLayer: Bool, isLate: Bool
    ) async throws -> Outcome {
        let pieces: [LayerSpool?] = progress.map { spools.keep($0.layer.descriptor.digest, from: source.origin) }
        let hasSource: [Bool] = zip(progress, pieces).map { if case .nothing = $0.fallback { $1 != nil } else { true } }
        let downloads: [IndexerDownload] = zip(progress, pieces).map {
            IndexerDownload(blob: $0.layer.descriptor, spool: $1, source: source)
        }
        let offered: [IndexProtocol.OfferedLayer] = progress.enumerated().map { number, entry in
            let hasBytes: Bool = pieces[number] != nil || isLate && hasSource[number]
            let canStart: Bool =
                if case .archive = entry.fallback, pieces[number] == nil { true } else { downloads[number].canStart }
            return IndexProtocol.OfferedLayer(
                entry.layer, proof: entry.proof, canUpload: hasBytes && canStart && !entry.isAbandoned)
        }
        let states: [IndexProtocol.LayerState] = try await indexer.offer(
            offered, of: image, named: source.origin, isOfLayer: isOfLayer)
        // The right to upload expires, so it is used first.
        if let number = states.firstIndex(of: .upload), offered[number].canUpload {
            progress[number].attempts += 1
            if pieces[number] == nil, case .archive(let archive) = progress[number].fallback {
                try await archive.read { try await indexer.upload($0, of: progress[number].layer.diffID, at: $1) }
            } else {
                try await downloads[number].read {
                    try await indexer.upload($0, of: downloads[number].blob.digest, at: $1)
                }
            }
            return .advanced
        }
        var outcome: Outcome = .finished
        for (number, state) in states.enumerated() {
            progress[number].isIndexed = state == .indexed
            if state == .failed { progress[number].attempts = Self.maxAttempts }
            guard !progress[number].isAbandoned else { continue }
            if state == .wait, hasSource[number], outcome == .finished { outcome = .waiting }
            guard state == .prove else { continue }
            progress[number].attempts += 1
            do {
                // A layer that came with another image may be private, and this manifest may only name its digest. So the
                // repository has to show that it has the layer. A key has shown that already.
                if pieces[number] == nil, !isOfLayer {
                    _ = try await source.fetcher.piece(0..<1, of: progress[number].layer.descriptor, in: source.origin)
                }
                progress[number].proof = try await secret(of: progress[number].layer).proof(for: image)
            } catch let error as AgentError where error.errno == ENOENT {
                // The layer was removed with its image.
                progress[number].attempts = Self.maxAttempts
            }
            outcome = .advanced
        }
        return outcome
    }

    private func secret(of layer: OCIImage.Layer) async throws -> LayerSecret {
        let headers: File = try await puller.gate.layerHeaders(layer.diffID)
        let chunks: File? = try await puller.gate.layerIndex(layer.diffID)
        return try await puller.work.run {
            try LayerSecret(
                headers: try headers.contents(limit: Limits.maxBootstrapSize),
                chunks: try chunks?.contents(limit: Limits.maxChunkIndexSize))
        }
    }
}

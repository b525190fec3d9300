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
/// docs/internals/formats/lazy.md, "The indexer". No pull waits for this, and it waits as `YieldRule` decides before
/// each offer. An upload that has begun does not pause, since it holds one of the indexer's slots. Thread-safe.
package final class IndexOffers: Sendable {
    enum Outcome { case finished, advanced, waiting }

    /// Time for which an image is offered: the indexer, or this node's certificate, may come late. For a model it counts
    /// from the first of consecutive failures, since its uploads can take hours.
    private static let lifetime: Duration = .seconds(1800)
    /// The delays between offers while nothing advances.
    private static let backoff = Backoff(first: .milliseconds(250), limit: .seconds(15), jitter: 0.5)
    /// Time for which nodes that still have a compressed layer go before all others.
    private static let downloadDelay: Duration = .seconds(5)
    static let maxAttempts: Int = 4
    /// Limit of images that are offered at once. Further ones are left to later pulls.
    private static let maxOffers: Int = 256

    private let indexer: IndexerClient
    private let spools: SpoolTable
    private let puller: LayerPuller
    private let node: ImageDependencies
    /// By manifest digest.
    private let imageOffers = RepositoryTasks(slots: IndexOffers.maxOffers)
    /// The uploads that follow a running download, by the name of the layer's key.
    private let earlyOffers = SingleFlight<Digest, Void>()
    /// By the name of the layer's key.
    private let layerOffers: SingleFlight<Digest, Void> = SingleFlight()
    /// An upgraded node offers all its layers, a few at a time.
    private let layerSemaphore = KeyedSemaphore(each: 4, all: 8)
    private var optionalWork: OptionalWork { node.fetchQueue.optionalWork }
    private let isStopped: Mutex<Bool> = Mutex(false)

    package init(indexer: IndexerClient, spools: SpoolTable, puller: LayerPuller, node: ImageDependencies) {
        (self.indexer, self.spools, self.puller, self.node) = (indexer, spools, puller, node)
    }

    /// Uploads the layers of a running pull under their keys, one at a time. Of those whose first piece has arrived,
    /// the largest goes first. The pull cancels this call when it ends, which lets the running upload finish.
    /// - Parameter downloads: by the digest of the compressed layer.
    package func follow(_ downloads: [Digest: LayerSpool], of manifest: ResolvedManifest) async throws {
        let source: PieceSource = source(of: manifest)
        var pending: [(layer: OCIImage.Layer, spool: LayerSpool)] = manifest.missingDiffIDs
            .sorted { $0.descriptor.size > $1.descriptor.size }
            .compactMap { layer in downloads[layer.descriptor.digest].map { (layer, $0) } }
            .filter { $0.spool.isOf($0.layer.descriptor.digest, in: source.origin) }
        while !pending.isEmpty {
            // Before the first piece, the CPUs are idle on any node.
            _ = try await spools.firstToBegin(of: pending.map(\.spool))
            if !source.priority.isBackground { optionalWork.noteAwaitedWork() }
            try await optionalWork.waitForTurn { pending.contains(where: \.spool.isDiskSlow) }
            let (layer, spool) = pending.remove(at: try await spools.firstToBegin(of: pending.map(\.spool)))
            // A second offer under a key would abandon the upload of the first.
            guard layerOffers.running[spool.key.name] == nil, !isStopped.withLock({ $0 }) else { continue }
            let (upload, isNew) = earlyOffers.begin(spool.key.name) {
                var offer: LayerOffer = self.offer(of: layer, under: spool.key, source)
                // Background work can wait for its disk.
                try await offer.follow(SpoolReader(following: spool, mayBypassDisk: !source.priority.isBackground))
            }
            if isNew { try await upload.wait() }
        }
    }

    /// Begins to offer an image whose layers chunkgate has, unless that is under way. This links the layers that the
    /// indexer has to the image, and uploads the others.
    package func begin(_ manifest: ResolvedManifest) {
        isStopped.withLock { isStopped in
            guard !isStopped else { return }
            imageOffers.begin(manifest.digest, of: manifest.reference.name) { await self.run(manifest) }
        }
    }

    /// Begins to offer each layer of an open image that has a key and no attestation, until it has one or is removed.
    package func begin(layersOf manifest: ResolvedManifest, _ copies: LayerCopies) async {
        for layer in manifest.storedLayers where await !copies.hasAttestation(layer.pair) {
            guard let key = await copies.keys.held(layer.pair).first, !isStopped.withLock({ $0 }) else { continue }
            let source: PieceSource = puller.source(manifest.request.reference, for: manifest, peers: nil)
            layerOffers.begin(key.name) { [image = manifest.digest] in
                try? await self.earlyOffers.running[key.name]?.wait()
                try? await self.imageOffers.running[image]?.wait()
                try await self.layerSemaphore.run(source.origin.name) { await self.run(layer, key, source, copies) }
            }
        }
    }

    package func isOffering(_ image: Digest) -> Bool { imageOffers.running[image] != nil }

    package func stop() {
        isStopped.withLock { $0 = true }
        for offer in Array(imageOffers.running.values) + layerOffers.running.values { offer.cancel() }
        for offer in earlyOffers.running.values { offer.cancel() }
    }

    private func source(of manifest: ResolvedManifest) -> PieceSource {
        puller.source(manifest.reference.byDigest(manifest.digest), for: manifest, peers: nil)
    }

    private func offer(of layer: OCIImage.Layer, under key: LayerKey, _ source: PieceSource) -> LayerOffer {
        LayerOffer(
            indexer: indexer, spools: spools, puller: puller, source: source, id: key.indexerID, isByKey: true,
            entries: [LayerOffer.Entry(layer: layer)])
    }

    private func run(_ manifest: ResolvedManifest) async {
        let source: PieceSource = source(of: manifest)
        for spool in manifest.layers.compactMap({ spools.keep($0.descriptor.digest, from: source.origin) }) {
            // If that upload fails, the offers below repeat it and report their errors.
            try? await earlyOffers.running[spool.key.name]?.wait()
        }
        for (image, layers) in manifest.indexerGroups {
            // The layers that containerd has unpacked are left to a node that pulls them.
            let pulled: [OCIImage.Layer] = layers.filter { manifest.request.scope?.contains($0.diffID) != false }
            var offer = LayerOffer(
                indexer: indexer, spools: spools, puller: puller, source: source, id: image, isByKey: false,
                mayDownload: manifest.layerKeys.isEmpty, entries: pulled.map { LayerOffer.Entry(layer: $0) })
            await repeatOffer(of: source.origin, manifest.isModel ? .model : .image) {
                try await offer.step(isLate: $0)
            }
        }
        guard var files = await IndexFileOffer(manifest, indexer: indexer, node: node) else { return }
        await repeatOffer(of: source.origin, .model) { _ in try await files.step() }
    }

    /// Links a layer to its key, or has it indexed, and keeps the attestation for peers.
    private func run(_ layer: OCIImage.Layer, _ key: LayerKey, _ source: PieceSource, _ copies: LayerCopies) async {
        var offer: LayerOffer = offer(of: layer, under: key, source)
        await repeatOffer(of: source.origin, .layer) { isLate in
            guard await copies.keys.held(layer.pair).contains(key) else { return .finished }
            let outcome: Outcome = try await offer.step(isLate: isLate)
            let entry: LayerOffer.Entry = offer.entries[0]
            if entry.isIndexed {
                try await keepAttestation(of: entry.layer, as: layer.pair, key, copies)
                return .finished
            }
            guard outcome == .finished, !entry.isAbandoned, entry.archive == nil else { return outcome }
            guard isLate else { return .waiting }
            // An incomplete layer is left to the nodes that have all of it.
            guard let archive = try await StoredArchive(layer.diffID, node, on: puller.work) else { return .finished }
            offer.entries = [LayerOffer.Entry(layer: layer.uncompressed(size: archive.size), archive: archive)]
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
                try await optionalWork.waitForTurn()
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
}

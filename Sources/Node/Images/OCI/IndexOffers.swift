import AgentTelemetry
import ChunkModel
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Glibc
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Offers images that this node has pulled in full to the cluster's indexer, and uploads the layers that it asks for:
/// docs/internals/formats/lazy.md, "The cluster store". No pull waits for this. Thread-safe.
package final class IndexOffers: Sendable {
    /// One offer's knowledge of a layer.
    private struct Progress {
        let layer: OrdinaryImage.Layer
        var proof: Digest?
        /// Proofs and uploads that were begun.
        var attempts: Int = 0

        var isAbandoned: Bool { attempts >= IndexOffers.maxAttempts }
    }

    enum Outcome { case finished, advanced, waiting }

    /// Time for which an image is offered: the indexer, or this node's certificate, may come late. For a model it counts
    /// from the first of consecutive failures, since its uploads can take hours.
    private static let lifetime: Duration = .seconds(1800)
    /// The pause between two offers doubles within this range while nothing advances.
    private static let pauses: ClosedRange<Duration> = Duration.milliseconds(250)...Duration.seconds(15)
    /// Time for which nodes that still have a compressed layer go before those that would have to download it again.
    private static let downloadDelay: Duration = .seconds(5)
    static let maxAttempts: Int = 4
    /// Limit of images that are offered at once. Further ones are left to later pulls.
    private static let maxOffers: Int = 256

    private let indexer: IndexerClient
    private let exchange: LayerExchange
    private let puller: LayerPuller
    private let node: ImageDependencies
    /// By manifest digest.
    private let offers: SingleFlight<Digest, Void> = SingleFlight()
    private let isStopped: Mutex<Bool> = Mutex(false)

    package init(indexer: IndexerClient, exchange: LayerExchange, puller: LayerPuller, node: ImageDependencies) {
        (self.indexer, self.exchange, self.puller, self.node) = (indexer, exchange, puller, node)
    }

    /// Begins to offer an image whose layers chunkgate has, unless that is under way.
    func begin(_ manifest: ImageManifest) {
        isStopped.withLock { isStopped in
            guard !isStopped, offers.running.count < Self.maxOffers else { return }
            offers.begin(manifest.digest) { await self.run(manifest) }
        }
    }

    package func stop() {
        isStopped.withLock { $0 = true }
        for offer in offers.running.values { offer.cancel() }
    }

    private func run(_ manifest: ImageManifest) async {
        let reference: Reference = manifest.reference.byDigest(manifest.digest)
        let source: PieceSource = puller.source(reference, for: manifest, peers: nil)
        for (image, layers) in IndexProtocol.groups(of: manifest.allLayers, manifest: manifest.bytes) {
            // The layers that containerd has unpacked are left to a node that pulls them.
            var progress: [Progress] = layers.filter { manifest.scope?.contains($0.archive) != false }
                .map { Progress(layer: $0) }
            await repeatOffer(of: reference, isModel: manifest.isModel) { mayDownload in
                try await offer(
                    &progress, of: image, source, pieces: exchange.keep(manifest.digest), mayDownload: mayDownload)
            }
        }
        guard var files = await IndexFileOffer(manifest, indexer: indexer, node: node) else { return }
        await repeatOffer(of: reference, isModel: true) { _ in try await files.step() }
    }

    private func repeatOffer(
        of reference: Reference, isModel: Bool, _ step: (_ mayDownload: Bool) async throws -> Outcome
    ) async {
        var deadline: ContinuousClock.Instant? = isModel ? nil : .now + Self.lifetime
        var pause: Duration = Self.pauses.lowerBound
        var firstAnswer: ContinuousClock.Instant?
        var hasFailed: Bool = false
        while deadline.map({ .now < $0 }) ?? true, !Task.isCancelled {
            do {
                let outcome: Outcome = try await step(firstAnswer.map { .now > $0 + Self.downloadDelay } ?? false)
                if isModel { deadline = nil }
                if firstAnswer == nil {
                    firstAnswer = .now
                    puller.metrics.indexes["asked"].increment()
                }
                if outcome == .finished { return }
                if outcome == .advanced {
                    pause = Self.pauses.lowerBound
                    continue
                }
            } catch {
                if !hasFailed, !Task.isCancelled {
                    puller.metrics.indexes["unasked"].increment()
                    node.logger.warning(
                        "offering an image to the indexer failed, and is retried",
                        metadata: ["image": "\(reference)", "error": "\(error)"])
                }
                hasFailed = true
                deadline = deadline ?? .now + Self.lifetime
            }
            // The jitter spreads out nodes that pulled at the same moment. Cancellation ends the loop.
            try? await Task.sleep(for: pause * Double.random(in: 0.5...1))
            pause = min(pause * 2, Self.pauses.upperBound)
        }
    }

    /// Sends one offer, and does what the answer asks for.
    private func offer(
        _ progress: inout [Progress], of image: Digest, _ source: PieceSource, pieces: SharedPull?, mayDownload: Bool
    ) async throws -> Outcome {
        let offered: [IndexProtocol.OfferedLayer] = progress.map { entry in
            let hasBytes: Bool = mayDownload || pieces?.has(entry.layer.descriptor.digest) == true
            return IndexProtocol.OfferedLayer(
                entry.layer, proof: entry.proof, canUpload: hasBytes && !entry.isAbandoned)
        }
        let states: [IndexProtocol.LayerState] = try await indexer.offer(offered, of: image, named: source.origin)
        // The right to upload expires, so it is used first.
        if let number = states.firstIndex(of: .upload), !progress[number].isAbandoned {
            progress[number].attempts += 1
            let layer: Descriptor = progress[number].layer.descriptor
            try await upload(layer, from: pieces?.has(layer.digest) == true ? pieces : nil, orElse: source)
            return .advanced
        }
        var outcome: Outcome = .finished
        for (number, state) in states.enumerated() where !progress[number].isAbandoned {
            if state == .wait, outcome == .finished { outcome = .waiting }
            guard state == .prove else { continue }
            progress[number].attempts += 1
            do {
                progress[number].proof = try await secret(of: progress[number].layer, in: source, pieces)
                    .proof(for: image)
            } catch let error as AgentError where error.errno == ENOENT {
                // The layer was removed with its image.
                progress[number].attempts = Self.maxAttempts
            }
            outcome = .advanced
        }
        return outcome
    }

    private func upload(_ layer: Descriptor, from pieces: SharedPull?, orElse source: PieceSource) async throws {
        let table: PieceTable = pieces?.tables[layer.digest] ?? PieceTable(layer)
        let download = PieceDownload(table: table, store: pieces, source: source)
        defer { table.freeBuffers() }
        for number in 0..<table.count {
            try await indexer.upload(
                try await download.bytes(of: number), of: layer.digest, at: table.range(of: number).lowerBound)
        }
    }

    private func secret(
        of layer: OrdinaryImage.Layer, in source: PieceSource, _ pieces: SharedPull?
    ) async throws -> LayerSecret {
        // A layer that came with another image may be private, and this manifest may only name its digest. So the
        // repository has to show that it has the layer.
        if pieces?.has(layer.descriptor.digest) != true {
            _ = try await source.fetcher.piece(0..<1, of: layer.descriptor, in: source.origin)
        }
        let headers: File = try await puller.gate.layerHeaders(layer.archive)
        let chunks: File? = try await puller.gate.layerIndex(layer.archive)
        return try await puller.work.run {
            try LayerSecret(
                headers: try headers.contents(limit: Limits.maxBootstrapSize),
                chunks: try chunks?.contents(limit: Limits.maxChunkIndexSize))
        }
    }
}

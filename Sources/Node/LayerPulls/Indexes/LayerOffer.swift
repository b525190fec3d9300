import ChunkCore
import Concurrency
import ControlAPI
import Downloads
import Fetching
import Glibc
import ImageState
import LazyIndex
import LinuxSystem
import OCISpec
import RegistryClient

/// The bytes of a layer, in the form in which they are uploaded.
protocol LayerBytes: Sendable {
    /// The right to upload expires, so a node asks for it only if it can start.
    var canStart: Bool { get }
    /// Passes on the bytes in order, in multiples of the indexer's piece size except at the end.
    func read(_ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws
}

extension SpoolReader: LayerBytes {}

/// The offer of one layer under its key, or of an image's layers under its manifest. Every upload of a layer goes
/// through it: docs/internals/formats/lazy.md, "The indexer".
struct LayerOffer {
    struct Entry {
        var layer: OCIImage.Layer
        /// Takes the place of a compressed layer that has left this node.
        var archive: StoredArchive?
        var proof: Digest?
        /// Proofs and uploads that were begun.
        var attempts: Int = 0
        var isIndexed: Bool = false

        var isAbandoned: Bool { attempts >= IndexOffers.maxAttempts }
    }

    let indexer: IndexerClient
    let spools: SpoolTable
    let puller: LayerPuller
    let source: PieceSource
    /// An `IndexProtocol.imageID`.
    let id: Digest
    let isByKey: Bool
    /// Whether a layer that has left this node is downloaded again.
    var mayDownload: Bool = false
    var entries: [Entry]

    /// Sends one offer, and does what the answer asks for.
    /// - Parameter isLate: nodes that still have a compressed layer have had their turn.
    mutating func step(isLate: Bool) async throws -> IndexOffers.Outcome {
        let kept: [LayerSpool?] = entries.map { spools.keep($0.layer.descriptor.digest, from: source.origin) }
        let bytes: [(any LayerBytes)?] = zip(entries, kept).map { entry, spool -> (any LayerBytes)? in
            guard spool != nil || mayDownload && isLate else { return entry.archive }
            return SpoolReader(entry.layer.descriptor, spool: spool, source: source)
        }
        guard let states = try await send(uploading: bytes) else { return .advanced }
        var outcome: IndexOffers.Outcome = .finished
        for (number, state) in states.enumerated() {
            entries[number].isIndexed = state == .indexed
            if state == .failed { entries[number].attempts = IndexOffers.maxAttempts }
            guard !entries[number].isAbandoned else { continue }
            if state == .wait, bytes[number] != nil || mayDownload, outcome == .finished { outcome = .waiting }
            guard state == .prove else { continue }
            // A layer that came with another image may be private, and this manifest may only name its digest. So the
            // repository has to show that it has the layer. A key or a spool has shown that already.
            try await prove(number, asksRepository: kept[number] == nil && !isByKey)
            outcome = .advanced
        }
        return outcome
    }

    /// Uploads the only layer while it is downloaded, if the indexer asks for it.
    mutating func follow(_ download: SpoolReader) async throws {
        do { _ = try await send(uploading: [download]) } catch is SpoolReader.Interrupted {
            // A further offer gives up the right to upload.
            _ = try await send(uploading: [nil])
        }
    }

    /// Sends one offer, and uploads the layer that the answer asks for.
    /// - Parameter bytes: one for each layer; nil if it cannot be uploaded.
    /// - Returns: the answer; nil after an upload, which has outdated it.
    private mutating func send(uploading bytes: [(any LayerBytes)?]) async throws -> [IndexProtocol.LayerState]? {
        let offered: [IndexProtocol.OfferedLayer] = zip(entries, bytes).map {
            IndexProtocol.OfferedLayer($0.layer, proof: $0.proof, canUpload: $1?.canStart == true && !$0.isAbandoned)
        }
        let states: [IndexProtocol.LayerState] = try await indexer.offer(
            offered, of: id, named: source.origin, isOfLayer: isByKey)
        guard let number = states.firstIndex(of: .upload), offered[number].canUpload else { return states }
        entries[number].attempts += 1
        let blob: Digest = entries[number].layer.descriptor.digest
        try await bytes[number]?.read { [indexer] in try await indexer.upload($0, of: blob, at: $1) }
        return nil
    }

    private mutating func prove(_ number: Int, asksRepository: Bool) async throws {
        let layer: OCIImage.Layer = entries[number].layer
        entries[number].attempts += 1
        if asksRepository { _ = try await source.fetcher.piece(0..<1, of: layer.descriptor, in: source.origin) }
        do {
            let headers: File = try await puller.gate.layerHeaders(layer.diffID)
            let chunks: File? = try await puller.gate.layerIndex(layer.diffID)
            let secret: LayerSecret = try await puller.work.run {
                try LayerSecret(
                    headers: try headers.contents(limit: Limits.maxBootstrapSize),
                    chunks: try chunks?.contents(limit: Limits.maxChunkIndexSize))
            }
            entries[number].proof = secret.proof(for: id)
        } catch let error as AgentError where error.errno == ENOENT {
            // The layer was removed with its image.
            entries[number].attempts = IndexOffers.maxAttempts
        }
    }
}

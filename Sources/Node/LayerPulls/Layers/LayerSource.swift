import ChunkCore
import Concurrency
import FetchScheduling
import Fetching
import HTTPTransfer
import ImageFormat
import ImageState
import LazyIndex
import OCISpec

/// Brings chunks of OCI layers from a source that has only their compressed archives. All other blobs, such as
/// the files of models, are plain ranges and are left to the source itself.
package struct LayerSource: ChunkSource {
    private let source: any ChunkSource
    private let layers: KnownLayers
    /// Threads that decompress.
    private let work: WorkQueue
    /// Nil unless the source is the origin.
    private let auditor: IndexAuditor?

    package init(_ source: any ChunkSource, layers: KnownLayers, work: WorkQueue, auditor: IndexAuditor? = nil) {
        self.source = source
        self.layers = layers
        self.work = work
        self.auditor = auditor
    }

    package func begin(_ request: SourceRequest) -> SourceExchange? {
        auditor?.note(request)
        guard case .archive(let compression) = request.description.form else { return source.begin(request) }
        let resumed = Signal()
        return SourceExchange(resume: { resumed.wake() }) { sink in
            do { return try await read(request, compression, resumed, sink) } catch { return Self.unreadable(error) }
        }
    }

    private static func unreadable(_ error: any Error, usesCheckpoints: Bool? = nil) -> RangeEnd {
        RangeEnd(
            "layer", failure: .transient(retryAfter: nil), word: "layer_unreadable",
            isError: !(error is CancellationError), message: "\(error)",
            usesCheckpoints: usesCheckpoints)
    }

    private func read(
        _ request: SourceRequest, _ compression: MediaTypes.LayerCompression, _ resumed: Signal,
        _ sink: @escaping SourceExchange.Sink
    ) async throws -> RangeEnd {
        let data = try await layers.data(of: request.blob.blob)
        let isWhole = request.storedRange == 0..<request.stored.size
        let entrance = isWhole ? nil : await entrance(request)
        guard isWhole || entrance != nil else {
            // The range is planned anew, as one read for all chunks.
            return RangeEnd("layer", failure: .transient(retryAfter: nil), word: "absent", usesCheckpoints: false)
        }
        guard let exchange = source.begin(request) else { return RangeEnd("layer", failure: .absent, word: "absent") }
        let pieces = TransferBuffer(resume: exchange.resume)
        async let ending = {
            defer { pieces.end() }
            return await exchange.run { pieces.add($0) }
        }()
        // The window of a checkpoint may have to come from disk. It is read while the request is under way.
        let reader: LayerReader
        do {
            reader = try await work.run {
                try Self.reader(
                    request.plan.chunks, request.description.layout, compression, data, at: entrance,
                    isChecked: request.plan.bypassCaches, claiming: LargeWindow(for: request.reference.name))
            }
        } catch {
            pieces.stop()
            return Self.unreadable(error, usesCheckpoints: false)
        }
        var damage: (any Error)?
        reading: while !reader.isComplete, let bytes = await pieces.next() {
            await request.allowance?.spend(bytes.count)
            reader.decoder.add(bytes)
            while !Task.isCancelled {
                let generation = resumed.generation
                do {
                    switch try await work.run({ try reader.pass(to: sink) }) {
                    case .continue: continue reading
                    case .stop: break reading
                    case .pause: await resumed.wait(after: generation)
                    }
                } catch {
                    damage = error
                    break reading
                }
            }
        }
        pieces.stop()
        var end = await ending
        end.carried = pieces.total
        let isSecondTry = request.plan.bypassCaches
        if reader.isComplete, isSecondTry, request.description.layout.isStream {
            // The layer is right from its beginning, so a later mount should look for other checkpoints.
            await layers.forgetCheckpoints(of: request.pair)
        }
        guard !reader.isComplete, end.failure == nil, !Task.isCancelled else { return end }
        if let refusal = damage as? LargeWindow.Unavailable { throw refusal }
        // Either the bytes are wrong, or the checkpoint where reading began. The first try blames a cache, the second one the
        // checkpoint, and only a read from the beginning the registry. Then the checkpoints lead past the damage again.
        let isOfCheckpoint = isSecondTry && !isWhole
        if isSecondTry { end.usesCheckpoints = !isOfCheckpoint }
        end.failure = .transient(retryAfter: nil)
        end.word = "undecodable"
        end.isDamaged = !isOfCheckpoint
        end.isError = true
        end.message = damage.map { "\($0)" } ?? "the layer ends too early"
        return end
    }

    /// The checkpoint at which a request enters its layer; nil when the checkpoints are gone, or are others now.
    private func entrance(_ request: SourceRequest) async -> (KnownLayers.Checkpoints, GzipCheckpoints.Checkpoint)? {
        guard let checkpoints = await layers.checkpoints(of: request.pair) else { return nil }
        let checkpoint = checkpoints.table.checkpoint(of: request.plan.chunks.lowerBound)
        return checkpoint.firstByte == request.storedRange.lowerBound ? (checkpoints, checkpoint) : nil
    }

    /// Makes the reader for chunks of a layer. It blocks.
    package static func reader(
        _ chunks: Range<Int>, _ layout: BlobLayout, _ compression: MediaTypes.LayerCompression, _ data: LayerData,
        at entrance: (KnownLayers.Checkpoints, GzipCheckpoints.Checkpoint)?, isChecked: Bool,
        claiming large: LargeWindow
    ) throws -> LayerReader {
        let decoder = try entrance.map {
            try LayerDecoder(compression, at: $1, window: try $0.window(of: $1), claiming: large)
        }
        return LayerReader(
            try decoder ?? LayerDecoder(compression, claiming: large),
            .init(layout.rawRange(of: chunks), of: data, from: entrance?.1.archive ?? 0),
            checking: isChecked ? chunks.map { layout.index[$0] } : nil)
    }
}

extension SourceRequest {
    fileprivate var pair: LayerPair { LayerPair(stored: stored.digest, content: blob.blob) }
}

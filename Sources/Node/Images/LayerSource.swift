import ChunkModel
import ChunkResolution
import Fetching
import HTTPTransfer
import LayerFormat
import LazyIndex
import NodeBase
import OCISpec
import Synchronization

/// Brings chunks of ordinary layers from a source that has only their compressed archives. All other blobs are left to
/// the source itself.
package struct LayerSource: ChunkSource {
    private let source: any ChunkSource
    private let layers: KnownLayers
    /// Threads that decompress.
    private let work: WorkQueue
    /// Keeps the download limits.
    private let pipeline: FetchPipeline

    package init(_ source: any ChunkSource, layers: KnownLayers, work: WorkQueue, pipeline: FetchPipeline) {
        self.pipeline = pipeline
        self.source = source
        self.layers = layers
        self.work = work
    }

    package func begin(_ request: SourceRequest) -> SourceExchange? {
        guard case .archive = request.description.form else { return source.begin(request) }
        let resumed = Signal()
        return SourceExchange(resume: { resumed.wake() }) { sink in
            do { return try await read(request, resumed, sink) } catch {
                return RangeEnd(
                    "layer", failure: .transient(retryAfter: nil), word: "layer_unreadable", isError: true,
                    message: "\(error)")
            }
        }
    }

    private func read(
        _ request: SourceRequest, _ resumed: Signal, _ sink: @escaping SourceExchange.Sink
    ) async throws -> RangeEnd {
        let layer = request.stored.digest
        let (reader, request) = try await self.reader(request)
        guard let exchange = source.begin(request) else { return RangeEnd("layer", failure: .absent, word: "absent") }
        let pieces = Pieces(exchange.control)
        async let ending = {
            defer { pieces.end() }
            return await exchange.run { pieces.add($0) }
        }()
        var damage: (any Error)?
        var paid = request.plan.stored.count - request.plan.unpaid
        reading: while !reader.isComplete, let bytes = await pieces.next() {
            paid -= bytes.count
            if request.plan.unpaid > 0, paid < 0 {
                try? await pipeline.pay(min(-paid, bytes.count), range: request.plan.id)
            }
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
        guard !reader.isComplete, end.failure == nil, !Task.isCancelled else { return end }
        // Either the bytes are wrong, or the place where reading began.
        await layers.forgetPlaces(of: layer)
        end.failure = .transient(retryAfter: nil)
        end.word = "undecodable"
        end.isDamaged = true
        end.isError = true
        end.message = damage.map { "\($0)" } ?? "the layer ends too early"
        return end
    }

    /// A reader at the nearest known place, and the request that begins there.
    private func reader(_ request: SourceRequest) async throws -> (LayerReader, SourceRequest) {
        guard case .archive(let compression) = request.description.form else { preconditionFailure("no archive") }
        let data = try await layers.data(of: request.blob.blob)
        let range = request.description.layout.rawRange(of: request.plan.chunks)
        if let places = await layers.places(of: request.stored.digest),
            case let place = places.table.place(of: request.plan.chunks.lowerBound),
            place.firstByte == request.storedRange.lowerBound, let window = try? places.window(of: place),
            let decoder = try? LayerDecoder(compression, at: place, window: window)
        {
            return (LayerReader(decoder, LayerData.Extraction(range, of: data, from: place.archive)), request)
        }
        let decoder = try LayerDecoder(compression)
        return (LayerReader(decoder, LayerData.Extraction(range, of: data, from: 0)), request.fromBeginning)
    }
}

/// Decompresses a layer and takes some chunks out of it.
///
/// Unchecked: one task uses it, for one call after the other.
private final class LayerReader: @unchecked Sendable {
    /// Bytes of the archive that are decompressed at once. They are passed on while they are in the processor's cache.
    private static let step = 128 << 10

    let decoder: LayerDecoder
    private var extraction: LayerData.Extraction
    /// Bytes of the chunks that were not taken yet.
    private var part: [UInt8] = []

    init(_ decoder: LayerDecoder, _ extraction: LayerData.Extraction) {
        self.decoder = decoder
        self.extraction = extraction
    }

    var isComplete: Bool { extraction.isComplete && part.isEmpty }

    /// Passes bytes of the chunks on, until all input is used up or they are not taken.
    func pass(to sink: SourceExchange.Sink) throws -> SinkDecision {
        while true {
            if !part.isEmpty {
                let decision = part.withUnsafeBytes { sink($0) }
                guard decision == .continue else { return decision }
                part.removeAll(keepingCapacity: true)
            }
            guard !extraction.isComplete, try decoder.next(Self.step, { extraction.feed($0, into: &part) }) else {
                return .continue
            }
        }
    }
}

/// Compressed bytes between a transfer and the task that decompresses them.
private final class Pieces: Sendable {
    /// Bytes that may wait.
    private static let limit = 1 << 20

    private struct State {
        var bytes: [UInt8] = []
        var total: UInt64 = 0
        var isPaused = false
        var isStopped = false
        var isOver = false
    }

    private let state = Mutex(State())
    private let changed = Signal()
    private let control: SourceControl

    init(_ control: SourceControl) { self.control = control }

    /// Number of bytes that have come.
    var total: UInt64 { state.withLock { $0.total } }

    func add(_ piece: UnsafeRawBufferPointer) -> SinkDecision {
        let decision = state.withLock { state -> SinkDecision in
            if state.isStopped { return .stop }
            guard state.bytes.isEmpty || state.bytes.count + piece.count <= Self.limit else {
                state.isPaused = true
                return .pause
            }
            state.bytes.append(contentsOf: piece)
            state.total += UInt64(piece.count)
            return .continue
        }
        changed.wake()
        return decision
    }

    /// No more bytes come.
    func end() {
        state.withLock { $0.isOver = true }
        changed.wake()
    }

    /// No more bytes are wanted.
    func stop() {
        state.withLock { $0.isStopped = true }
        control.resume()
    }

    /// All bytes that wait, as soon as there are any; nil at the end, or when cancelled.
    func next() async -> [UInt8]? {
        while !Task.isCancelled {
            let generation = changed.generation
            let (bytes, isPaused, isOver) = state.withLock { state in
                defer {
                    state.bytes = []
                    state.isPaused = false
                }
                return (state.bytes, state.isPaused, state.isOver)
            }
            if isPaused { control.resume() }
            if !bytes.isEmpty { return bytes }
            if isOver { return nil }
            await changed.wait(after: generation)
        }
        return nil
    }
}

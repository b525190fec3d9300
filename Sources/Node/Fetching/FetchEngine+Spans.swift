import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import OCISpec
import Telemetry

/// Records the work for awaited chunks as spans: docs/internals/formats/spans.md.
extension FetchEngine {
    /// Begins to follow a chunk that a reader waits for. If another node waits for it, `asker` is the trace of that
    /// node.
    func follow(_ key: ChunkKey, within asker: TraceContext? = nil) {
        let entry = book[key.blob]
        let subject = Span.Subject(
            blob: entry.key.blob, manifest: entry.description?.manifest,
            repository: entry.description?.reference.name ?? "", chunk: key.chunk)
        spans.begin(key, subject, within: asker, now: SpanRecorder.now)
    }

    /// Begins to follow a chunk that is already on its way, since another node waits for it too.
    func follow(_ blob: BlobKey, _ chunk: Int, within asker: TraceContext) {
        guard let id = book.existing(blob), scheduler.isPending(ChunkKey(id, chunk)) else { return }
        follow(ChunkKey(id, chunk), within: asker)
    }

    /// The name of a source for people.
    func name(of source: FetchSource, _ blob: BlobID) -> String {
        switch source {
        case .local: "disk"
        case .peer(let name, _): "peer/\(name)"
        case .registry(let origin):
            stores[origin]?.name ?? "registry/\(reference(of: source, blob)?.registry ?? "unknown")"
        }
    }

    /// The repository that a source stands for. For other sources it is the best one of the blob.
    func reference(of source: FetchSource, _ blob: BlobID) -> Reference? {
        source.origin.flatMap { repositories[$0] } ?? book[blob].description?.reference
    }

    /// Notes chunkgate's verdict on bytes, before the scheduler takes it.
    func noteFillSpan(
        _ key: ChunkKey, _ status: GateProtocol.FillStatus, from given: (source: FetchSource?, arrived: Duration)?
    ) {
        guard spans.isFollowed(key) else { return }
        let layout = book[key.blob].description?.layout
        let bytes = layout.map { $0.index.count > key.chunk ? $0.index[key.chunk].size : 0 } ?? 0
        let result =
            switch status {
            case .resident: "resident"
            case .mismatch: "mismatch"
            case .writeFailed: "write_failed"
            case .unknown: "unknown"
            }
        spans.filled(
            key, result: result, isResident: status == .resident,
            source: given?.source.map { name(of: $0, key.blob) } ?? (given == nil ? "disk" : nil), bytes: UInt64(bytes),
            arrived: given?.arrived, now: SpanRecorder.now)
    }

    func record(_ ended: [SpanTracker.Ended]) {
        guard !ended.isEmpty else { return }
        parts.metrics.spansDropped.increment(by: parts.spans.add(ended))
    }
}

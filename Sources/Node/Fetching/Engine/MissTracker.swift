import AgentTelemetry
import ChunkCore
import ControlAPI
import FetchScheduling
import Logging
import OCISpec
import Telemetry

extension FetchLimits.Outage {
    /// The request that makes the gate let its readers wait so long.
    var request: GateProtocol.Request {
        .extendDeadline(
            from: UInt32(clamping: Int(gateDeadline / .milliseconds(1))),
            to: UInt32(clamping: Int(deadline / .milliseconds(1))))
    }
}

/// Follows each awaited chunk from the miss to its end. It reports waits and failures as metrics, log lines and spans
/// (docs/internals/formats/spans.md), and knows when the gate's deadline has to be extended.
struct MissTracker {
    var spans: SpanTracker = SpanTracker(seed: SpanRecorder.seed())
    /// The times at which readers' misses came.
    private var missTimes: [ChunkKey: Duration] = [:]
    /// The time of the next check whether the gate's deadline has to be extended.
    private var nextExtension: Duration = .zero
    private let recorder: SpanRecorder
    private let metrics: AgentMetrics
    private let logger: Logger

    init(recorder: SpanRecorder, metrics: AgentMetrics, logger: Logger) {
        self.recorder = recorder
        self.metrics = metrics
        self.logger = logger
    }

    mutating func noteMiss(_ key: ChunkKey, of entry: FetchBlobTable.Entry, now: Duration) {
        guard missTimes[key] == nil else { return }
        missTimes[key] = now
        follow(key, of: entry)
    }

    /// Begins to follow a chunk that a reader waits for. If another node waits for it, `asker` is the trace of that
    /// node.
    mutating func follow(_ key: ChunkKey, of entry: FetchBlobTable.Entry, within asker: TraceContext? = nil) {
        let subject = Span.Subject(
            blob: entry.key.blob, manifest: entry.description?.manifest,
            repository: entry.description?.reference.name ?? "", chunk: key.chunk)
        spans.begin(key, subject, within: asker, now: SpanRecorder.now)
    }

    /// Notes chunkgate's verdict on bytes, before the scheduler takes it.
    mutating func noteFill(
        _ key: ChunkKey, of entry: FetchBlobTable.Entry, _ status: GateProtocol.FillStatus,
        from given: (source: FetchSource?, arrived: Duration)?, _ sources: SourceTable
    ) {
        guard spans.isFollowed(key) else { return }
        let layout = entry.description?.layout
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
            source: given?.source.map { sources.name(of: $0, entry) } ?? (given == nil ? "disk" : nil),
            bytes: UInt64(bytes),
            arrived: given?.arrived, now: SpanRecorder.now)
    }

    mutating func noteSettled(
        _ key: ChunkKey, of entry: FetchBlobTable.Entry, _ resident: Bool, _ source: FetchSource?,
        _ sources: SourceTable,
        now: Duration
    ) {
        if let came = missTimes.removeValue(forKey: key), resident { metrics.missSeconds.observe(now - came) }
        if spans.isFollowed(key) {
            record(
                spans.settled(
                    key, isResident: resident, source: source.map { sources.name(of: $0, entry) }, now: SpanRecorder.now
                ))
        }
        if resident, case .local = source { metrics.noteLocalCopy() }
    }

    mutating func noteFailed(
        _ key: ChunkKey, of entry: FetchBlobTable.Entry, _ reason: FetchScheduler.FailureReason,
        _ refusal: GateProtocol.Refusal
    ) {
        missTimes[key] = nil
        record(spans.failed(key, reason: reason.rawValue, now: SpanRecorder.now))
        metrics.noteFailedRead(reason)
        metrics.events.note(
            .readFailed, entry.description?.reference.name ?? "\(entry.key.blob)",
            "\(reason.rawValue): chunk \(key.chunk) of \(entry.key.blob)")
        logger.error(
            "a read failed",
            metadata: [
                "blob": "\(entry.key.blob)", "chunk": "\(key.chunk)", "reason": "\(reason.rawValue)",
                "errno": "\(refusal.rawValue)",
                "source": "\(entry.description?.reference.name ?? "unknown")",
            ])
    }

    func noteQuarantined(_ key: ChunkKey, of entry: FetchBlobTable.Entry, _ source: FetchSource, _ sources: SourceTable)
    {
        metrics.mismatches.increment()
        let name =
            switch source {
            case .local: "local"
            case .peer: "peer"
            case .registry: sources.name(of: source, entry)
            }
        metrics.noteFetchError(name, "mismatch")
        if source.peer == nil {
            metrics.events.note(.sourceQuarantined, name, "chunk \(key.chunk) of \(entry.key.blob)")
        }
        logger.critical(
            "corrupt data from a source: quarantined",
            metadata: [
                "blob": "\(entry.key.blob)", "chunk": "\(key.chunk)", "source": "\(name)",
                "peer": "\(source.peer?.text ?? "")",
                "repository": "\(sources.reference(of: source, entry)?.name ?? "")",
            ])
    }

    mutating func noteGateLost() {
        missTimes = [:]
        record(spans.endAll(result: "gate_lost", now: SpanRecorder.now))
    }

    /// The time for the next call of `needsExtension`; nil while no reader waits.
    var nextCheck: Duration? { missTimes.isEmpty ? nil : nextExtension }

    /// Whether to ask the gate to let readers wait: one of them has waited for a source for a sixth of the gate's
    /// deadline. Chunks that the gate is writing do not count, so a frozen disk still ends reads at the usual deadline.
    mutating func needsExtension(_ outage: FetchLimits.Outage, _ scheduler: FetchScheduler, now: Duration) -> Bool {
        guard !missTimes.isEmpty, now >= nextExtension else { return false }
        let interval: Duration = outage.gateDeadline / 6
        nextExtension = now + interval
        return missTimes.contains { key, since in
            guard now - since >= interval, let step = scheduler.whereabouts(of: key)?.step else { return false }
            return step != .writing && step != .copying && step != .evicting
        }
    }

    private func record(_ ended: [SpanTracker.Ended]) {
        guard !ended.isEmpty else { return }
        metrics.spansDropped.increment(by: recorder.add(ended))
    }
}

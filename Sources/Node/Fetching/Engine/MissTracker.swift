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
/// (docs/internals/formats/peer-protocol.md, "Spans"), and knows when the gate's deadline has to be extended.
struct MissTracker {
    var spans: SpanTracker = SpanTracker(seed: SpanRecorder.seed())
    /// The times at which readers' misses came, and the images that they count for.
    private var missTimes: [ChunkKey: (since: Duration, image: Digest?)] = [:]
    /// The number of these for each image.
    private var missCounts: [Digest: Int] = [:]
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
        missTimes[key] = (now, entry.description?.manifest)
        if let image: Digest = entry.description?.manifest {
            if missCounts[image] == nil { metrics.pulls.noteReaders(of: image, areWaiting: true) }
            missCounts[image, default: 0] += 1
        }
        follow(key, of: entry)
    }

    /// Returns the time at which the miss came; nil if no reader has waited for the chunk.
    @discardableResult
    private mutating func endMiss(_ key: ChunkKey, from source: FetchSource? = nil) -> Duration? {
        guard let (since, image) = missTimes.removeValue(forKey: key) else { return nil }
        guard let image, let count: Int = missCounts[image] else { return since }
        missCounts[image] = count > 1 ? count - 1 : nil
        // A parent passes on what it gets from the registry.
        let supplier: RecentPull.Supplier? =
            switch source {
            case .registry, .peer(_, fetch: true): .origin
            case .peer: .peers
            case .local, nil: nil
            }
        metrics.pulls.noteReaders(of: image, areWaiting: count > 1, servedBy: supplier)
        return since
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

    mutating func noteFinished(
        _ key: ChunkKey, of entry: FetchBlobTable.Entry, _ resident: Bool, _ source: FetchSource?,
        _ sources: SourceTable,
        now: Duration
    ) {
        if let came = endMiss(key, from: source), resident { metrics.missSeconds.observe(now - came) }
        if spans.isFollowed(key) {
            record(
                spans.finished(
                    key, isResident: resident, source: source.map { sources.name(of: $0, entry) }, now: SpanRecorder.now
                ))
        }
        if resident, case .local = source { metrics.noteLocalCopy() }
    }

    mutating func noteFailed(
        _ key: ChunkKey, of entry: FetchBlobTable.Entry, _ reason: FetchScheduler.FailureReason,
        _ refusal: GateProtocol.Refusal
    ) {
        endMiss(key)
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
        for key in missTimes.keys { endMiss(key) }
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
        return missTimes.contains { key, miss in
            guard now - miss.since >= interval, let step = scheduler.whereabouts(of: key)?.step else { return false }
            return step != .writing && step != .copying && step != .evicting
        }
    }

    private func record(_ ended: [SpanTracker.Ended]) {
        guard !ended.isEmpty else { return }
        recorder.add(ended)
    }
}

import Catalogue
import ChunkCore
import FetchScheduling
import LinuxSystem
import OCISpec
import Synchronization

/// The queue in front of `FetchEngine`, and the only way for other threads to reach it. It exists before the engine,
/// so that the gate client and the cluster can be made first. Thread-safe.
package final class FetchEventQueue: Sendable {
    /// A condition that only the owner of the images can resolve. It answers with an `Input`.
    package enum Notice: Sendable {
        /// The gate could not write a chunk for lack of space. Answer with `evictionEnded`.
        case diskFull
        /// Readers wait for a blob that has no description. Answer with `register` or `refuse`.
        case unregistered(BlobKey)
        /// Readers wait for a handle that is not attached. Answer with `attach`.
        case unattached(handle: UInt32)
    }

    /// A request for a `BulkJob`.
    package struct BulkRequest: Sendable {
        let id: UInt64
        let kind: BulkJob.Kind
        let portions: [Portion]
        let delay: Duration
        var progress: (@Sendable (BulkJob.Outcome) -> Void)?
        var completion: (@Sendable (BulkJob.Outcome) -> Void)?
        /// Whether a replay is of a learned trace, which may be wrong or incomplete.
        var isLearned: Bool = false
    }

    /// Chunks of one blob; nil means all of them.
    package struct Portion: Sendable {
        let blob: BlobKey
        let chunks: Range<Int>?

        package init(_ blob: BlobKey, _ chunks: Range<Int>? = nil) {
            self.blob = blob
            self.chunks = chunks
        }
    }

    /// The accesses that were recorded so far.
    package struct Recorded: Sendable {
        /// The chunks in the order of first access. Blobs have their numbers in `startRecording`.
        package var runs: [AccessTrace.Run] = []
        package var chunks = 0
        /// Raw bytes of the chunks.
        package var bytes: UInt64 = 0
        /// Whether there was more than a trace may hold.
        package var isFull = false
        /// Whether all chunks of the blobs are resident.
        package var isComplete: Bool = false

        package init() {}
    }

    /// The state of the engine, for reports.
    package struct Snapshot: Sendable {
        package var quarantined: [BlobKey] = []
        package var pendingDemand = 0
        /// Blobs that were read since the last snapshot.
        package var used: [BlobKey] = []
    }

    private let inbox = Monitor(Inbox())
    private let nextBulk = Atomic<UInt64>(1)

    private struct Inbox {
        var inputs: [Input] = []
        var isStopped = false
    }

    /// The engine's notices, for one consumer.
    package let notices: AsyncStream<Notice>
    let publisher: AsyncStream<Notice>.Continuation

    /// The engine shares it with full pulls and with the server for peers.
    package let optionalWork: OptionalWork

    package init(optionalWork: OptionalWork = OptionalWork()) {
        self.optionalWork = optionalWork
        (notices, publisher) = AsyncStream.makeStream(of: Notice.self)
    }

    /// Sends a message. Never blocks. Messages of all kinds are handled in the order in which they were posted.
    func post(_ message: GateMessage) { _ = accepts(.gate(message)) }
    package func post(_ result: TaskResult) { _ = accepts(.result(result)) }
    package func post(_ change: BlobChange) { _ = accepts(.blob(change)) }
    package func post(_ change: OriginChange) { _ = accepts(.origin(change)) }
    package func post(_ request: ChunkRequest) { _ = accepts(.chunks(request)) }
    package func post(_ command: Command) { _ = accepts(.control(command)) }

    /// Ends the engine after the messages that are queued. Later ones are dropped.
    package func stop() { _ = accepts(.stop) }

    /// Queues a message. False after `stop`.
    private func accepts(_ input: Input) -> Bool {
        inbox.update { inbox in
            if inbox.isStopped { return false }
            inbox.inputs.append(input)
            if case .stop = input { inbox.isStopped = true }
            return true
        }
    }

    /// All queued messages, as soon as there are any; none at the deadline. It blocks.
    func take(until deadline: Monotonic?) -> [Input] {
        inbox.wait(until: deadline) { $0.inputs.isEmpty ? nil : exchange(&$0.inputs, with: []) } ?? []
    }

    /// Waits until the download limits allow these bytes of a layer.
    package func pay(_ bytes: Int, isRegistry: Bool = true) async throws {
        var due = (left: bytes, wait: Duration.zero)
        while due.left > 0 {
            due = await ask(otherwise: (0, .zero)) { [left = due.left] in $0.pay(left, isRegistry: isRegistry) }
            if due.wait > .zero { try await Task.sleep(for: due.wait) }
        }
    }

    /// Posts a query and waits for its answer. After `stop` the answer is `otherwise`.
    private func ask<Answer: Sendable>(otherwise: Answer, _ query: @escaping @Sendable (FetchEngine) -> Answer) async
        -> Answer
    {
        await withCheckedContinuation { continuation in
            let input: Input = .query { continuation.resume(returning: query($0)) }
            if !accepts(input) { continuation.resume(returning: otherwise) }
        }
    }

    package func snapshot() async -> Snapshot { await ask(otherwise: Snapshot()) { $0.snapshot() } }

    /// Whether readers wait for chunks, other than those of a source that hangs.
    package func hasWaitingReaders() async -> Bool { await ask(otherwise: false) { $0.scheduler.urgentDemand > 0 } }

    /// About the bytes that hydration and prefetches have yet to write.
    package func unwritten() async -> UInt64 { await ask(otherwise: 0) { $0.bulk.unwritten($0.blobTable) } }

    /// Has the gate store a resident chunk together with the first of these copies that is resident, if it can.
    package func share(_ chunk: Int, of blob: BlobKey, with locations: [ChunkLocation]) async {
        await withCheckedContinuation { continuation in
            let request: ChunkRequest = .share(chunk, of: blob, with: locations) { continuation.resume() }
            if !accepts(.chunks(request)) { continuation.resume() }
        }
    }

    /// The handles that readers wait for, and that are not attached.
    package func awaitedHandles() async -> [UInt32] { await ask(otherwise: []) { $0.blobTable.awaitedHandles } }

    /// The blobs of open images that lack chunks, without the files of models.
    package func incompleteLayers() async -> [BlobKey] { await ask(otherwise: []) { $0.blobTable.incompleteLayers } }

    /// Leaves out the blobs whose chunks cannot be fetched ahead now.
    package func progress(of blobs: [BlobKey]) async -> [BlobProgress] {
        await ask(otherwise: []) { $0.progress(of: blobs) }
    }

    /// Whether no chunk is on its way.
    package func isIdle() async -> Bool { await ask(otherwise: true) { $0.scheduler.isIdle } }

    /// The blobs that cannot be completed from their sources.
    package func lost() async -> [BlobKey: Loss] { await ask(otherwise: [:]) { $0.lostBlobs() } }

    /// The blobs that all their repositories refuse and that no peer has, each with a chunk that was refused.
    package func refused() async -> [BlobKey: Int] { await ask(otherwise: [:]) { $0.refusedBlobs() } }

    /// How long readers wait through an outage; nil when they do not.
    package func outage() async -> FetchLimits.Outage? { await ask(otherwise: nil) { $0.settings.limits.outage } }

    /// The gate's handle of a blob on the present connection.
    package func handle(of blob: BlobKey) async -> UInt32? {
        await ask(otherwise: nil) { engine in engine.blobTable.existing(blob).flatMap { engine.blobTable[$0].handle } }
    }

    /// The state of chunks that readers wait for, by their addresses on the present connection to the gate.
    package func waits(for addresses: [GateProtocol.ChunkAddress]) async -> [GateProtocol.ChunkAddress: ChunkWait] {
        await ask(otherwise: [:]) { $0.waits(for: addresses) }
    }

    /// Fetches the absent chunks of the blobs at the hydration rate. Begins after `delay`, and goes on until
    /// `stopBulk`.
    package func hydrate(_ blobs: [BlobKey], after delay: Duration) -> UInt64 {
        let id = nextBulk.wrappingAdd(1, ordering: .relaxed).oldValue
        post(.startBulk(BulkRequest(id: id, kind: .hydration, portions: blobs.map { Portion($0) }, delay: delay)))
        return id
    }

    /// Fetches the absent chunks of the blobs. Returns when all of them were tried. If it is cancelled, it asks for no
    /// more chunks.
    package func prefetch(
        _ blobs: [BlobKey], progress: @escaping @Sendable (BulkJob.Outcome) -> Void
    ) async -> BulkJob.Outcome {
        await run(.prefetch, blobs.map { Portion($0) }, progress: progress)
    }

    /// Fetches the absent ones of these chunks in order, at the same time as their readers. It returns and is cancelled
    /// like `prefetch`.
    package func replay(_ portions: [Portion], isLearned: Bool = false) async -> BulkJob.Outcome {
        await run(.replay, portions, isLearned: isLearned)
    }

    /// Fetches the absent ones of these chunks as if a reader were about to. It returns and is cancelled like `prefetch`.
    package func fetchForStart(_ portions: [Portion], isLate: Bool) async -> BulkJob.Outcome {
        await run(isLate ? .lateStart : .start, portions)
    }

    /// Copies the absent ones of these chunks from peers. It returns and is cancelled like `prefetch`.
    package func retain(_ portions: [Portion]) async -> BulkJob.Outcome { await run(.retention, portions) }

    private func run(
        _ kind: BulkJob.Kind, _ portions: [Portion], isLearned: Bool = false,
        progress: (@Sendable (BulkJob.Outcome) -> Void)? = nil
    ) async -> BulkJob.Outcome {
        let id = nextBulk.wrappingAdd(1, ordering: .relaxed).oldValue
        return await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let request = BulkRequest(
                    id: id, kind: kind, portions: portions, delay: .zero, progress: progress,
                    completion: { continuation.resume(returning: $0) }, isLearned: isLearned)
                if !accepts(.control(.startBulk(request))) { continuation.resume(returning: BulkJob.Outcome()) }
                // The handler below may have run before the job was there to be stopped.
                if Task.isCancelled { post(.stopBulk(id)) }
            }
        } onCancel: {
            post(.stopBulk(id))
        }
    }

    /// Notes the order in which chunks of these blobs are first accessed, until `endRecording`.
    package func record(_ blobs: [BlobKey], isPassive: Bool = false) -> UInt64 {
        let id = nextBulk.wrappingAdd(1, ordering: .relaxed).oldValue
        post(.startRecording(id, blobs, isPassive: isPassive))
        return id
    }

    /// The accesses that were recorded so far.
    package func recorded(_ id: UInt64) async -> Recorded {
        await ask(otherwise: Recorded()) { $0.recordings.recorded(id, $0.blobTable) }
    }

    /// Fetches chunks again that have wrong bytes on disk. Returns those that are repaired.
    package func repair(_ blob: BlobKey, _ chunks: [Int]) async -> Set<Int> {
        await withCheckedContinuation { continuation in
            let request: ChunkRequest = .repair(blob, chunks) { continuation.resume(returning: $0) }
            if !accepts(.chunks(request)) { continuation.resume(returning: []) }
        }
    }
}

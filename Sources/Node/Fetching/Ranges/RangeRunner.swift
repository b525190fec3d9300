import AgentTelemetry
import ChunkCore
import FetchScheduling
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Runs the range requests that the scheduler has planned, and owns the memory that their bytes pass through.
///
/// Each request is a task that streams from a `ChunkSource` into a `RangeFetch`. Its last step is to post `rangeEnded`.
struct RangeRunner {
    /// Time without a fetch after which the arena's pages are given back.
    private static let arenaRest = Duration.seconds(2)
    /// The time between two reports of progress. Each looks at every range, so many ranges are reported less often.
    private static func sampleInterval(ranges: Int) -> Duration { .milliseconds(min(10, max(2, ranges))) }

    let slots: Slots
    private let arena: Arena
    private let decoders: DecodePool
    private let results: FetchEventQueue
    private let metrics: AgentMetrics
    private let logger: Logger
    private var running: [UInt64: (request: SourceRequest, range: RangeFetch, task: Task<Void, Never>)] = [:]
    private var installments: [UInt64: Installments] = [:]
    /// The time when the arena was last in use; nil once its pages are given back.
    private var arenaUsed: Duration?
    /// Apart from `running`, since every turn of the engine reads them.
    private var throttled: [UInt64: ThrottleCount] = [:]
    private var nextSample: Duration = .zero

    init(
        arena: Arena, limits: SlotPool.Limits = SlotPool.Limits(), decoders: DecodePool, results: FetchEventQueue,
        metrics: AgentMetrics, logger: Logger
    ) {
        slots = Slots(limits, in: arena)
        self.arena = arena
        self.decoders = decoders
        self.results = results
        self.metrics = metrics
        self.logger = logger
    }

    /// Starts a request. False if the source cannot be asked.
    mutating func start(
        _ request: SourceRequest, from source: any ChunkSource, to gate: GateConnection, handle: UInt32, now: Duration
    ) -> Bool {
        let (plan, layout): (RangePlan, BlobLayout) = (request.plan, request.description.layout)
        let payments: Installments? = Installments(bytes: plan.stored.count, unpaid: plan.unpaid)
        var request: SourceRequest = request
        request.allowance = payments?.allowance
        guard let exchange: SourceExchange = source.begin(request) else { return false }
        let range: RangeFetch = RangeFetch(
            plan: plan,
            RangeFetch.Dependencies(
                arena: arena, slots: slots, gate: gate, handle: handle, layout: layout,
                decoders: decoders, resume: exchange.resume, results: results), now: now)
        arenaUsed = now
        installments[plan.id] = payments
        throttled[plan.id] = request.throttled
        running[plan.id] = (request, range, stream(exchange, into: range, request))
        return true
    }

    /// Streams a range, and reports its end when every chunk of it is handed on.
    private func stream(_ exchange: SourceExchange, into range: RangeFetch, _ request: SourceRequest) -> Task<
        Void, Never
    > {
        Task { [metrics, logger, results] in
            let begin = Monotonic.now
            range.noteRunning(at: begin)
            let end = await exchange.runFramed { range.take($0, of: $1) }
            if let message = end.message, let word = end.word, end.isError {
                metrics.noteFetchError(end.source, word)
                logger.warning(
                    "a range request failed",
                    metadata: [
                        "source": "\(end.source)", "blob": "\(request.stored.digest)",
                        "chunks": "\(request.plan.chunks)", "error": "\(message)",
                    ])
            }
            range.end { delivered, bytes in
                metrics.noteRange(
                    end.source, chunks: delivered, bytes: end.carried ?? bytes,
                    elapsed: .nanoseconds(Int64(Monotonic.now.nanoseconds - begin.nanoseconds)))
                let (blob, isFromPeer) = (request.description, end.source == "peer")
                metrics.pulls.count(
                    isFromPeer ? blob.stored.share(bytes, of: blob.layout.index.rawSize) : end.carried ?? bytes,
                    isFromPeer: isFromPeer, of: blob.manifest)
                results.post(.rangeEnded(id: request.plan.id, delivered: delivered, end))
            }
        }
    }

    /// What the running ranges say about their sources. Call it before the inputs of a turn, which may end them.
    mutating func measurements(now: Duration) -> [FetchScheduler.Event] {
        let refused: [UInt64] = throttled.compactMap { $0.value.take() > 0 ? $0.key : nil }
        let events: [FetchScheduler.Event] = refused.sorted().map { .throttled(range: $0) }
        guard now >= nextSample else { return events }
        let samples: [RangeSample] = running.values.compactMap { $0.range.sample }
        guard !samples.isEmpty else { return events }
        nextSample = now + Self.sampleInterval(ranges: samples.count)
        return events + [.progress(samples)]
    }

    func hasten(_ id: UInt64) { running[id]?.range.hasten() }
    func cancel(_ id: UInt64) { running[id]?.task.cancel() }
    func cancelAll() { for range in running.values { range.task.cancel() } }

    /// Forgets a range that has ended, and returns its request.
    mutating func remove(_ id: UInt64) -> SourceRequest? {
        installments[id] = nil
        throttled[id] = nil
        return running.removeValue(forKey: id)?.request
    }

    /// The earliest time at which a long range may be charged again; nil without one.
    var nextInstallment: Duration? { installments.values.lazy.map(\.due).min() }

    mutating func chargeInstallments(to scheduler: inout FetchScheduler, now: Duration) {
        for id in installments.keys {
            installments[id]?.advance(now: now) { scheduler.pay($0, isRegistry: true, range: id, now: now) }
        }
    }

    /// The time at which `restArena` gives the pages back, unless they are used again.
    var arenaRelease: Duration? { arenaUsed.map { $0 + Self.arenaRest } }

    mutating func restArena(isSchedulerIdle: Bool, now: Duration) {
        // Only running ranges take slots, and only the scheduler starts ranges. So an idle arena stays idle until the
        // next turn.
        if !isSchedulerIdle || !slots.isIdle {
            arenaUsed = now
        } else if let used = arenaUsed, now - used >= Self.arenaRest {
            slots.empty()
            arenaUsed = nil
        }
    }
}

import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import LinuxSystem
import OCISpec
import Telemetry

/// The state behind `FetchPipeline`, and its thread. Not thread-safe: `run` is the only user.
final class FetchEngine {
    let parts: FetchPipeline.Dependencies
    let post: @Sendable (FetchPipeline.Input) -> Void
    let notices: AsyncStream<FetchPipeline.Notice>.Continuation
    let start = Monotonic.now
    var scheduler: FetchScheduler
    var book = BlobBook()
    var repositories: RepositoryTable
    /// The stores by their numbers.
    let stores: [Origin: (name: String, source: any ChunkSource)]
    var gate: GateConnection?
    var pacer: HydrationPacer
    var jobs: [BulkJob] = []
    var repairs: [Repair] = []
    /// Recordings of first accesses, by their number.
    var recordings: [UInt64: (blobs: [BlobID], recorder: AccessRecorder)] = [:]
    /// Misses of handles that are not attached yet. An image's first read may arrive before the reply that names its
    /// handles.
    var orphans: [UInt32: [Int]] = [:]
    var orphanCount = 0
    /// Running ranges, to cancel them.
    var ranges: [UInt64: (request: SourceRequest, range: RangeFetch, task: Task<Void, Never>)] = [:]
    var installments: [UInt64: Installments] = [:]
    /// The times at which readers' misses came.
    var missTimes: [ChunkKey: Duration] = [:]
    var spans = SpanTracker(seed: SpanRecorder.seed())
    /// Chunks to be looked up in the catalogue, collected over one turn.
    var toLocate: [ChunkKey] = []
    /// The time when the arena was last in use; nil once its pages are given back.
    var arenaUsed: Duration?
    var isMakingRoom = false
    /// While the disk is nearly full, the hydration jobs that may go on; nil when all may.
    var hydrationAllowed: Set<UInt64>?
    /// Further repositories that have a stored blob, by its digest.
    var layerSources: [Digest: [Reference]] = [:]
    /// The time of the next check whether the gate's deadline has to be extended.
    var nextExtension: Duration = .zero

    /// Chunks being repaired for one caller.
    struct Repair {
        let blob: BlobID
        var outstanding: Set<Int>
        var repaired: Set<Int> = []
        let completion: @Sendable (Set<Int>) -> Void
    }

    /// Limit of misses that are kept for handles that are not attached yet.
    static let maxOrphans = 65_536
    /// Time without a fetch after which the arena's pages are given back.
    static let arenaRest = Duration.seconds(2)
    /// Pause after which a hydration that could not get everything tries again.
    static let hydrationPause = Duration.seconds(30)
    /// Interval at which waiting bulk jobs are looked at.
    static let bulkInterval = Duration.milliseconds(20)

    init(
        _ parts: FetchPipeline.Dependencies, notices: AsyncStream<FetchPipeline.Notice>.Continuation,
        post: @escaping @Sendable (FetchPipeline.Input) -> Void
    ) {
        self.parts = parts
        self.post = post
        self.notices = notices
        var table = RepositoryTable()
        stores = Dictionary(uniqueKeysWithValues: parts.stores.map { (table.addStore($0.name), $0) })
        repositories = table
        scheduler = FetchScheduler(limits: parts.limits, seed: Monotonic.now.nanoseconds)
        pacer = HydrationPacer(bytesPerSecond: parts.hydrationRate, largestChunk: Limits.maxChunkSize)
    }

    /// Monotonic time since the engine's start.
    var now: Duration { .nanoseconds(Int64(Monotonic.now.nanoseconds - start.nanoseconds)) }

    func run(_ inbox: Monitor<FetchPipeline.Inbox>) {
        while true {
            let deadline = nextWake().map { wake in
                Monotonic(nanoseconds: start.nanoseconds + UInt64(max(0, wake / .nanoseconds(1))))
            }
            let inputs: [FetchPipeline.Input] =
                inbox.wait(until: deadline) { inbox in
                    guard !inbox.inputs.isEmpty else { return nil }
                    defer { inbox.inputs = [] }
                    return inbox.inputs
                } ?? []
            for input in inputs {
                if case .stop = input { return end() }
                handle(input)
            }
            if let timed = scheduler.nextDeadline, timed <= now { perform(.tick) }
            flushLocates()
            extendDeadline()
            runBulk()
            for id in installments.keys {
                let time: Duration = now
                installments[id]?.advance(now: time) { scheduler.pay($0, isRegistry: true, range: id, now: time) }
            }
            restArena()
        }
    }

    /// The next time at which something is due without a message; nil when nothing is.
    private func nextWake() -> Duration? {
        var wake = scheduler.nextDeadline
        if let used = arenaUsed { wake = min(wake ?? .seconds(1 << 30), used + Self.arenaRest) }
        if parts.limits.outage != nil, !missTimes.isEmpty { wake = min(wake ?? nextExtension, nextExtension) }
        for job in jobs where !job.isAtEnd && gate != nil {
            wake = min(wake ?? .seconds(1 << 30), max(job.notBefore, now + Self.bulkInterval))
        }
        for due in installments.values.lazy.map(\.due) {
            wake = min(wake ?? .seconds(1 << 30), max(due, now + Self.bulkInterval))
        }
        return wake
    }

    private func restArena() {
        // Only running ranges take slots, and only the scheduler starts ranges. So an idle arena stays idle until the
        // next turn.
        if !scheduler.isIdle || !parts.slots.isIdle {
            arenaUsed = now
        } else if let used = arenaUsed, now - used >= Self.arenaRest {
            parts.arena.release()
            arenaUsed = nil
        }
        parts.slots.setDemandPending(scheduler.urgentDemand > 0)
        parts.metrics.pending["demand"].set(scheduler.pendingDemand)
        parts.metrics.pending["speculative"].set(scheduler.pendingSpeculative)
    }

    // MARK: - Inputs

    private func handle(_ input: FetchPipeline.Input) {
        switch input {
        case .gateUp(let connection): gate = connection
        case .gateDown: noteGateDown()
        case .gate(let number, let event): if number == gate?.number { noteGate(event) }
        case .attach(let number, let attachments): if let gate, number == gate.number { attach(attachments, gate) }
        case .describe(let key, let description, let isMounted): describe(key, description, isMounted: isMounted)
        case .files(let key, let files):
            let id = book.id(of: key)
            book[id].files = files
            book[id].detector?.files = files
        case .unmounted(let manifest, let keys): noteUnmounted(manifest, keys)
        case .removed(let manifest, let keys): noteRemoved(manifest, keys)
        case .shared(let keys): noteShared(keys)
        case .refuse(let keys): for key in keys { refuse(key) }
        case .detach(let keys): for key in keys { detach(key) }
        case .located(let answers): noteLocated(answers)
        case .rangeEnded(let id, let delivered, let end):
            installments[id] = nil
            if let request: SourceRequest = ranges.removeValue(forKey: id)?.request {
                if let isUsed: Bool = end.usesPlaces {
                    usePlaces(isUsed, of: request.blob, in: request.description.manifest)
                }
                let plan: RangePlan = request.plan
                if end.isDamaged, delivered < plan.chunks.count {
                    handle(.undecodable(ChunkKey(plan.blob, plan.chunks.lowerBound + delivered), of: plan))
                }
            }
            spans.ended(
                range: id, delivered: delivered, result: end.word, isError: end.isError, now: SpanRecorder.now)
            perform(.rangeEnded(id: id, delivered: delivered, failure: end.failure))
        case .undecodable(let key, let plan):
            spans.spoiled(key, now: SpanRecorder.now)
            perform(.undecodable(key, from: plan.source, isPastCaches: plan.bypassCaches))
        case .roomMade(let made):
            isMakingRoom = false
            perform(.roomMade(made))
        case .holdHydration(let allowed): hydrationAllowed = allowed
        case .hasten(let id, let delay): hastenBulk(id, to: now + delay)
        case .layerSources(let sources): noteLayerSources(sources)
        case .lost(let answer): answer(lostBlobs())
        case .outage(let answer): answer(parts.limits.outage)
        case .rates(let limits):
            scheduler.setRates(limits)
            perform(.tick)
        case .pay(let bytes, let isRegistry, let answer):
            answer(scheduler.pay(bytes, isRegistry: isRegistry, range: nil, now: now))
        case .hydrationRate(let rate):
            pacer = HydrationPacer(bytesPerSecond: rate, largestChunk: Limits.maxChunkSize)
        case .startBulk(let request): startBulk(request)
        case .stopBulk(let id): stopBulk(id)
        case .startRecording(let id, let keys): startRecording(id, keys)
        case .recorded(let id, let answer): answer(recorded(id))
        case .endRecording(let id): recordings[id] = nil
        case .relay(let key, let chunks, let asker): relay(key, chunks, within: asker)
        case .follow(let key, let chunk, let asker): follow(key, chunk, within: asker)
        case .repair(let key, let chunks, let completion): repair(key, chunks, completion)
        case .query(let answer): answer(snapshot())
        case .waits(let addresses, let answer): answer(waits(for: addresses))
        case .handle(let key, let answer): answer(book.existing(key).flatMap { book[$0].handle })
        case .stop: break
        }
    }

    private func noteGateDown() {
        if let gate { parts.slots.reclaim(connection: gate.number) }
        gate = nil
        orphans = [:]
        orphanCount = 0
        toLocate = []
        missTimes = [:]
        record(spans.endAll(result: "gate_lost", now: SpanRecorder.now))
        perform(.gateLost)
        book.detachAll()
        for number in jobs.indices { jobs[number].restart(at: now) }
    }

    private func noteGate(_ event: GateProtocol.Event) {
        switch event {
        case .miss(let at): noteMiss(at.blob, Int(at.chunk))
        case .touched(let list):
            for at in list {
                guard let id = book.id(ofHandle: at.blob) else { continue }
                book[id].isUsed = true
                noteAccess(ChunkKey(id, Int(at.chunk)))
                readAhead(id, Int(at.chunk))
            }
        case .filled(let at, let slot, let status, let errno):
            let given = gate.flatMap { parts.slots.giveBack(slot, connection: $0.number) }
            guard let id = book.id(ofHandle: at.blob) else { return }
            if status == .resident { noteWritten(ChunkKey(id, Int(at.chunk)), from: given?.source) }
            noteFillSpan(ChunkKey(id, Int(at.chunk)), status, from: given)
            perform(.filled(ChunkKey(id, Int(at.chunk)), status, errno: errno, from: given?.source))
        case .residencyBits(let handle, _, let bits): noteLoss(handle, bits)
        case .helloReply, .reply, .image, .end, .counters, .verified, .snapshotUsage, .snapshots, .blocked: break
        }
    }

    private func noteWritten(_ key: ChunkKey, from source: FetchSource?) {
        guard !book[key.blob].isResident(key.chunk) else { return }
        book[key.blob].setResident(key.chunk)
        guard !scheduler.isPending(key) else { return }
        // The chunk came along with others, so the scheduler will not report it.
        parts.peers?.noteResident(book[key.blob].key, key.chunk)
        for number in jobs.indices where jobs[number].kind == .prefetch {
            if jobs[number].portions.contains(where: { $0.blob == key.blob }) { count(key, from: source, for: number) }
        }
    }

    /// Takes the chunks of a blob that are left after the gate could not sync its data.
    private func noteLoss(_ handle: UInt32, _ bits: [UInt8]) {
        guard let gate, let id = book.id(ofHandle: handle) else { return }
        book[id].residency = bits
        parts.peers?.attached(book[id].key, handle: handle, on: gate, residency: bits)
        for number in jobs.indices
        where jobs[number].kind == .hydration && jobs[number].portions.contains(where: { $0.blob == id }) {
            jobs[number].restart(at: now + Self.hydrationPause)
        }
    }

    func noteMiss(_ handle: UInt32, _ chunk: Int) {
        guard let id = book.id(ofHandle: handle) else {
            guard orphanCount < Self.maxOrphans else {
                gate?.send(
                    .fail(
                        at: .init(blob: handle, chunk: UInt32(chunk)), errno: GateProtocol.Refusal.inputOutput.rawValue)
                )
                return
            }
            orphans[handle, default: []].append(chunk)
            orphanCount += 1
            return
        }
        book[id].isUsed = true
        noteAccess(ChunkKey(id, chunk))
        let entry = book[id]
        if entry.isRefused { return fail(ChunkKey(id, chunk), .unknownBlob) }
        guard entry.description != nil else {
            book[id].waiting.append(chunk)
            if entry.waiting.isEmpty { notices.yield(.undescribed(entry.key)) }
            return
        }
        let key = ChunkKey(id, chunk)
        if missTimes[key] == nil {
            missTimes[key] = now
            follow(key)
        }
        perform(.miss(key))
        readAhead(id, chunk)
    }

    /// Notes the first access to a chunk, and asks for the chunks that its reader will want next.
    private func readAhead(_ id: BlobID, _ chunk: Int) {
        guard let limits = parts.readAhead, book[id].description != nil, !isRecorded(id), !book[id].isTraced(chunk)
        else { return }
        if book[id].detector == nil {
            var detector = ReadAheadDetector(
                chunkCount: book[id].chunkCount, rawSize: book[id].rawSize, limits: limits)
            detector.files = book[id].files
            book[id].detector = detector
        }
        guard let wanted = book[id].detector?.access(chunk), !wanted.isEmpty else { return }
        let keys = wanted.map { ChunkKey(id, $0) }.filter { !book[id].isResident($0.chunk) && !scheduler.isPending($0) }
        guard !keys.isEmpty else { return }
        parts.metrics.readAheadChunks.increment(by: UInt64(keys.count))
        perform(.want(keys, .readAhead, repair: false))
    }

    private func snapshot() -> FetchPipeline.Snapshot {
        var used: [BlobKey] = []
        for id in book.ids where book[id].isUsed {
            used.append(book[id].key)
            book[id].isUsed = false
        }
        return FetchPipeline.Snapshot(
            quarantined: scheduler.quarantined.filter { book.contains($0) }.map { book[$0].key },
            pendingDemand: scheduler.pendingDemand, pendingSpeculative: scheduler.pendingSpeculative, used: used)
    }

    private func end() {
        for running in ranges.values { running.task.cancel() }
        for job in jobs { job.completion?(job.outcome) }
        for repair in repairs { repair.completion(repair.repaired) }
    }
}

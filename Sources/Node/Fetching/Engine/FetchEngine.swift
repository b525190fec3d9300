import AgentTelemetry
import Catalogue
import ChunkCore
import FetchScheduling
import Glibc
import LinuxSystem
import Logging
import OCISpec
import Telemetry

/// The agent's read path: it gets each chunk that a blocked reader, another node or a background job wants, and has
/// chunkgate (the gate) write it.
///
/// `FetchScheduler` decides what is fetched when and from which source, and does no I/O. The engine is its shell: it
/// turns inputs into the scheduler's events, and carries out the directives that come back (`perform`).
///
/// **Threads.** `AgentRuntime.run` starts one thread that calls `run`. That thread owns all state here, so there are no
/// locks, and it never waits for the network or the disk. Other threads reach it only through `FetchEventQueue`, whose
/// inputs it handles in order. Downloads and catalogue lookups run as tasks, and post their results to the same queue.
/// Bytes never pass through the engine: a download puts them into a slot of shared memory, and sends `fill` to the gate.
///
/// **The life of a miss.**
/// 1. The gate blocks a reader and reports the chunk that it lacks (`noteMiss`).
/// 2. The blob must be *attached*, which maps the gate's handle to it, and *registered*, which gives its layout and its
///    repositories. Until then the miss is parked, and a notice asks the agent's image code for what is missing.
/// 3. The scheduler asks for the chunk's other sources, which are local copies and peers (`locate`, `noteLocated`).
/// 4. It orders a local `copy`, or the `fetch` of a range of adjacent chunks.
/// 5. The gate verifies and writes the chunk, releases its readers, and reports the outcome (`noteFilled`).
/// 6. After a failure the scheduler tries again or elsewhere. If it gives up, the readers get an error (`fail`). Either
///    way the chunk leaves the scheduler (`noteFinished`).
///
/// Read-ahead, background jobs, repairs and other nodes' requests enter at step 3. The scheduler puts misses first.
///
/// **Invariants.**
/// - A miss that has reached the scheduler is answered with a written chunk, or with `fail` at the latest at the
///   scheduler's deadline. During an outage, that `fail` only makes the gate report the miss again. A parked miss has no
///   deadline here; the gate has its own for every reader.
/// - Handles and residency are valid for one connection to the gate. When that ends, all misses and downloads are
///   dropped. Its late events are ignored, and the scheduler no longer knows its late results. The gate sends its misses
///   again on the next connection.
/// - Every task that waits for a query, a job or a repair is resumed, also when the engine stops. The queue delivers
///   nothing after `stop`, and answers later queries itself.
package final class FetchEngine {
    package struct Settings: Sendable {
        package var limits: FetchLimits = FetchLimits()
        package var slots: SlotPool.Limits = SlotPool.Limits()
        /// Nil turns read-ahead off.
        package var readAhead: ReadAheadDetector.Limits?
        package var hydrationRate: UInt64?
        package var usesIdleDisk: Bool = false
        /// Hydration watches its disk for other users.
        package var stateDirectory: String?

        package init() {}
    }

    /// The shortest sleep for the sake of a waiting background job or a rate-limited download.
    private static let pollInterval = Duration.milliseconds(20)

    let settings: Settings
    private let fetchQueue: FetchEventQueue
    private let metrics: AgentMetrics
    private let pendingDemand: Gauge
    private let pendingSpeculative: Gauge
    private let logger: Logger
    private let start = Monotonic.now

    /// Nil while the gate is not connected.
    private var gate: GateConnection?
    private var heartbeat: EngineHeartbeat
    private(set) var scheduler: FetchScheduler
    /// Each blob's handle, resident chunks, images and parked misses.
    private(set) var blobTable = FetchBlobTable()
    /// The registries, buckets and peers. An *origin* is the scheduler's number for a repository or a bucket.
    private(set) var sources: SourceTable
    /// Changes to the blobs' origins that have not reached the scheduler yet.
    private var originUpdates = OriginUpdates()
    private let locator: ChunkLocator
    /// The chunks whose sources the scheduler has asked for, until the next call of `locate`.
    private var toLocate: [ChunkKey] = []
    /// The running downloads, and the slots of shared memory.
    private var ranges: RangeRunner
    /// Times each miss, for metrics, logs and spans.
    private var misses: MissTracker
    /// Background jobs: hydration, which downloads the rest of a mounted image; prefetches; and the replay of access
    /// traces, which list the chunks that an earlier run has read.
    private(set) var bulk: BulkJobs
    /// Copy requests that only make the gate flush to disk, or store equal chunks once. The scheduler does not see them.
    private var copies = ResidentCopies()
    private var repairs = Repairs()
    /// The access traces that are being recorded.
    private(set) var recordings = Recordings()
    /// Whether a `diskFull` notice awaits its answer.
    private var isEvicting = false

    package init(
        _ settings: Settings, fetchQueue: FetchEventQueue, sources: SourceTable, catalogue: Catalogue, arena: Arena,
        decoders: DecodePool, spans: SpanRecorder, metrics: AgentMetrics, logger: Logger,
        mayCopy: @escaping CopyCheck = { _, _ in true }
    ) {
        self.settings = settings
        self.fetchQueue = fetchQueue
        self.sources = sources
        self.metrics = metrics
        self.logger = logger
        pendingDemand = metrics.pending["demand"]
        pendingSpeculative = metrics.pending["speculative"]
        scheduler = FetchScheduler(limits: settings.limits, seed: Monotonic.now.nanoseconds)
        locator = ChunkLocator(catalogue: catalogue, peers: sources.peers, metrics: metrics, mayCopy: mayCopy)
        ranges = RangeRunner(
            arena: arena, limits: settings.slots, decoders: decoders, results: fetchQueue, metrics: metrics,
            logger: logger)
        misses = MissTracker(recorder: spans, metrics: metrics, logger: logger)
        heartbeat = EngineHeartbeat(deadline: settings.limits.deadline)
        bulk = BulkJobs(
            hydrationRate: settings.hydrationRate, stateDirectory: settings.stateDirectory,
            optionalWork: fetchQueue.optionalWork, metrics: metrics)
        bulk.usesIdleDisk = settings.usesIdleDisk
    }

    /// Monotonic time since the engine's start.
    var now: Duration { .nanoseconds(Int64(Monotonic.now.nanoseconds - start.nanoseconds)) }

    // MARK: - The main loop

    /// Runs on the caller's thread until the input `stop`. A turn handles all queued inputs, and only then looks for
    /// sources, so that chunks which are wanted together are fetched together.
    package func run() {
        while true {
            let inputs = fetchQueue.take(until: nextWake())
            // An input may end a download, so the downloads' progress is reported first.
            for event in ranges.measurements(now: now) { perform(event) }
            for input in inputs {
                switch input {
                case .gate(let message): handle(message)
                case .result(let result): handle(result)
                case .blob(let change): handle(change)
                case .origin(let change): handle(change)
                case .chunks(let request): handle(request)
                case .control(let command): handle(command)
                case .query(let answer): answer(self)
                case .stop: return shutDown()
                }
            }
            runTimers()
            flushOriginUpdates()
            locate()
            forgetUnusedOrigins()
            extendGateDeadline()
            runBulkJobs()
            maintainRanges()
            pendingDemand.set(scheduler.pendingDemand)
            pendingSpeculative.set(scheduler.pendingSpeculative)
        }
    }

    /// The next time at which something is due without an input; nil when nothing is.
    private func nextWake() -> Monotonic? {
        var wake = scheduler.nextDeadline
        func consider(_ time: Duration?) {
            if let time { wake = min(wake ?? time, time) }
        }
        if gate != nil { consider(heartbeat.next) }
        consider(ranges.arenaRelease)
        consider(ranges.nextInstallment.map { max($0, now + Self.pollInterval) })
        if settings.limits.outage != nil { consider(misses.nextCheck) }
        if gate != nil { consider(bulk.nextStart.map { max($0, now + Self.pollInterval) }) }
        guard let wake else { return nil }
        return Monotonic(nanoseconds: start.nanoseconds + UInt64(max(0, wake / .nanoseconds(1))))
    }

    /// The heartbeat comes from this thread, so that the gate notices when the engine hangs.
    private func runTimers() {
        if let gate, let request = heartbeat.beat(at: now) { gate.send(request) }
        if let deadline = scheduler.nextDeadline, deadline <= now { perform(.tick) }
    }

    /// If readers are to wait through an outage of their sources, the gate has to be asked to let them.
    private func extendGateDeadline() {
        guard let outage = settings.limits.outage, misses.needsExtension(outage, scheduler, now: now) else { return }
        gate?.send(outage.request)
    }

    /// Charges long downloads to the rate limit, frees idle shared memory, and keeps slots for waiting readers.
    private func maintainRanges() {
        ranges.chargeInstallments(to: &scheduler, now: now)
        ranges.restArena(isSchedulerIdle: scheduler.isIdle, now: now)
        ranges.slots.setDemandPending(scheduler.urgentDemand > 0)
    }

    private func shutDown() {
        ranges.cancelAll()
        bulk.abandon()
        copies.abandon()
        repairs.abandon()
    }

    /// Passes an event to the scheduler, and carries out its directives in order. A directive that cannot be carried
    /// out is reported at once, by a nested call.
    private func perform(_ event: FetchScheduler.Event) {
        for directive in scheduler.handle(event, now: now) {
            switch directive {
            case .locate(let key): toLocate.append(key)
            case .copy(let target, let source): copy(to: target, from: source)
            case .fetch(let plan): fetch(plan)
            case .cancel(let range): ranges.cancel(range)
            case .hasten(let range): ranges.hasten(range)
            case .fail(let key, let refusal, let reason): fail(key, reason, refusal)
            case .finished(let key, _, let isResident, let source): noteFinished(key, isResident: isResident, source)
            case .quarantined(let key, let source):
                misses.noteQuarantined(key, of: blobTable[key.blob], source, sources)
            case .complain(let peer, let key):
                sources.peers?.complain(to: peer, of: blobTable[key.blob].key, chunk: key.chunk)
            case .outrun(let peer, let rate): sources.peers?.noteOutrun(peer, rate: rate)
            case .released(let blob):
                logger.notice("source is trusted again", metadata: ["blob": "\(blobTable[blob].key.blob)"])
            case .evict:
                if !isEvicting { fetchQueue.publisher.yield(.diskFull) }
                isEvicting = true
            }
        }
        metrics.quarantines.set(scheduler.quarantined.count)
    }

    // MARK: - Inputs from the gate and from tasks

    private func handle(_ message: FetchEventQueue.GateMessage) {
        switch message {
        case .connected(let connection):
            gate = connection
            heartbeat.restart(at: now)
        case .disconnected: noteGateLost()
        case .event(let connection, let event):
            if connection == gate?.number { handle(event) }
        }
    }

    private func handle(_ event: GateProtocol.Event) {
        switch event {
        case .miss(let address): noteMiss(Int(address.chunk), handle: address.blob)
        case .touched(let addresses):
            for address in addresses { noteHit(Int(address.chunk), handle: address.blob) }
        case .filled(let address, let slot, let status, let errno):
            switch copies.take(address, slot: slot) {
            case nil: noteFilled(address, slot: slot, status, errno: errno)
            case .sync: bulk.endSync(now: now)
            case .sharing(let completion): completion()
            }
        case .residencyBits(let handle, _, let bits):
            // The gate could not flush the blob's data to disk, and only these chunks are still resident.
            guard let id = blobTable.id(ofHandle: handle) else { return }
            blobTable[id].residency = bits
            offerToPeers(id)
            bulk.noteLoss(in: id, now: now)
        case .helloReply, .reply, .image, .end, .counters, .verified, .snapshotUsage, .snapshots, .blocked: break
        }
    }

    private func noteGateLost() {
        if let gate { ranges.slots.reclaim(connection: gate.number) }
        gate = nil
        toLocate = []
        misses.noteGateLost()
        perform(.gateLost)
        blobTable.detachAll()
        bulk.restartAll(at: now)
        bulk.endSync(now: nil)
        copies.abandon()
    }

    private func handle(_ result: FetchEventQueue.TaskResult) {
        switch result {
        case .located(let answers): noteLocated(answers)
        case .foundRepositories(let found):
            originUpdates.noteLookupEnded()
            addFallbacks(found)
        case .rangeEnded(let range, let delivered, let end): noteRangeEnded(range, delivered: delivered, end)
        case .undecodable(let key, let plan): noteUndecodable(key, plan)
        case .deltaFailed(let key, let range):
            misses.spans.spoiled(key, now: SpanRecorder.now)
            perform(.deltaFailed(key, range: range))
        case .evictionEnded(let hasFreedSpace):
            isEvicting = false
            perform(.evictionEnded(hasFreedSpace))
        }
    }

    // MARK: - The life of a miss, in order

    private func noteMiss(_ chunk: Int, handle: UInt32) {
        guard let id = blobTable.id(ofHandle: handle) else { return parkUntilAttached(chunk, handle: handle) }
        let key = ChunkKey(id, chunk)
        blobTable.noteAccess(key, isMiss: true, now: now)
        fetchQueue.optionalWork.noteAwaitedWork()
        recordings.noteAccess(key)
        switch blobTable[id].registration {
        case .refused: fail(key, .unknownBlob)
        case .awaited:
            if blobTable[id].parkedMisses.isEmpty { fetchQueue.publisher.yield(.unregistered(blobTable[id].key)) }
            blobTable[id].parkedMisses.append(chunk)
        case .done:
            misses.noteMiss(key, of: blobTable[id], now: now)
            perform(.miss(key))
            let isDeferred = blobTable[id].deferReadAhead(after: chunk)
            if !isDeferred { readAhead(after: chunk, of: id, isMiss: true) }
        }
    }

    /// The read fails if too many misses are parked.
    private func parkUntilAttached(_ chunk: Int, handle: UInt32) {
        if !blobTable.hasOrphans(of: handle) { fetchQueue.publisher.yield(.unattached(handle: handle)) }
        if blobTable.keepOrphan(chunk, handle: handle) { return }
        let address = GateProtocol.ChunkAddress(blob: handle, chunk: UInt32(chunk))
        gate?.send(.fail(at: address, errno: GateProtocol.Refusal.inputOutput.rawValue))
    }

    /// Starts one search of the catalogue for local copies of all chunks in `toLocate`.
    private func locate() {
        // `perform` may add further chunks meanwhile.
        while !toLocate.isEmpty {
            flushOriginUpdates()
            let keys = exchange(&toLocate, with: [])
            for id in Set(keys.map(\.blob)).sorted() where blobTable[id].hasStaleOrigins { updateOrigins(of: id) }
            if blobTable.count > 1 || originUpdates.isLookingUp {
                // The answer waits for the lookup of repositories. Otherwise a repository that is gone could fail a
                // chunk before the others are known.
                locator.startSearch(for: keys, in: blobTable, after: originUpdates.lastLookup, results: fetchQueue)
            } else {
                // The node has no other blob to copy from.
                noteLocated(keys.map { ($0, []) })
            }
        }
    }

    /// Gives the scheduler each chunk's local copies and peers.
    private func noteLocated(_ answers: [(key: ChunkKey, locations: [ChunkLocation])]) {
        flushOriginUpdates()
        let located = locator.sources(
            for: answers, blobTable, scheduler, expectsSources: originUpdates.expectsMore,
            isOnlyFromPeers: { bulk.isOnlyFromPeers($0, scheduler) })
        perform(.located(located))
        for (key, _) in answers {
            let earlyMisses = blobTable[key.blob].takeDeferredReadAhead()
            for chunk in earlyMisses { readAhead(after: chunk, of: key.blob, isMiss: true) }
        }
    }

    /// Has the gate copy a resident chunk. It answers as for a fill.
    private func copy(to target: ChunkKey, from source: ChunkKey) {
        misses.spans.copy(target, now: SpanRecorder.now)
        guard let to = blobTable.address(of: target), let from = blobTable.address(of: source) else {
            return perform(.filled(target, .unknown, errno: 0))
        }
        gate?.send(.copy(to: to, from: from))
    }

    /// Starts the download of a range. It ends in `noteRangeEnded`, and each chunk that it delivers in `noteFilled`.
    private func fetch(_ plan: RangePlan) {
        func reject(_ failure: FetchFailure) { perform(.rangeEnded(id: plan.id, delivered: 0, failure: failure)) }

        // Jobs that store images for other nodes use only peers. The registry stays a source, for a local reader's sake.
        if bulk.forbids(plan, scheduler) { return reject(.local) }
        let blob = blobTable[plan.blob]
        guard let gate, let handle = blob.handle, let description = blob.description(at: plan.source) else {
            return reject(.permanent)
        }
        let trace = misses.spans.fetch(plan, source: sources.name(of: plan.source, blob), now: SpanRecorder.now)
        let reference = sources.reference(of: plan.source, blob) ?? description.reference
        let request = SourceRequest(
            plan: plan, blob: blob.key, description: description, reference: reference, trace: trace)
        guard let source = sources[plan.source], ranges.start(request, from: source, to: gate, handle: handle, now: now)
        else {
            // `local` blames this node, and counts as an attempt. A peer's `absent` may not count, and would loop.
            return reject(plan.source.peer == nil ? .absent : .local)
        }
    }

    private func noteRangeEnded(_ range: UInt64, delivered: Int, _ end: RangeEnd) {
        if let request = ranges.remove(range) {
            // The source may ask that later downloads of a compressed layer start at its checkpoints, or avoid them.
            if let isUsed = end.usesCheckpoints {
                changeImages(of: [request.blob]) { $0.useCheckpoints(isUsed, in: request.description.manifest) }
            }
            let plan = request.plan
            if end.isDamaged, delivered < plan.chunks.count {
                noteUndecodable(ChunkKey(plan.blob, plan.chunks.lowerBound + delivered), plan)
            }
        }
        misses.spans.ended(
            range: range, delivered: delivered, result: end.word, isError: end.isError, now: SpanRecorder.now)
        perform(.rangeEnded(id: range, delivered: delivered, failure: end.failure))
    }

    private func noteUndecodable(_ key: ChunkKey, _ plan: RangePlan) {
        misses.spans.spoiled(key, now: SpanRecorder.now)
        perform(.undecodable(key, from: plan.source, isPastCaches: plan.bypassCaches))
    }

    /// Frees the slot, and passes on the outcome of a fill or a copy.
    private func noteFilled(
        _ address: GateProtocol.ChunkAddress, slot: UInt32, _ status: GateProtocol.FillStatus, errno: UInt32
    ) {
        let delivery = gate.flatMap { ranges.slots.giveBack(slot, connection: $0.number) }
        guard let id = blobTable.id(ofHandle: address.blob) else { return }
        let key = ChunkKey(id, Int(address.chunk))
        if status == .resident, !blobTable[id].isResident(key.chunk) {
            blobTable[id].setResident(key.chunk)
            if !scheduler.isPending(key) {
                // The chunk came along with others, so the scheduler will not report it as finished.
                sources.peers?.noteResident(blobTable[id].key, key.chunk)
                bulk.noteUnrequested(key, from: delivery?.source, blobTable, now: now)
            }
        }
        misses.noteFill(key, of: blobTable[id], status, from: delivery, sources)
        perform(.filled(key, status, errno: errno, from: delivery?.source))
    }

    /// Has the gate fail the reads that wait for a chunk. `ETIMEDOUT` fails none: the gate reports the miss again, and
    /// leaves each reader to its own deadline. That is for an outage, or a hang of the engine that has used up the time.
    private func fail(
        _ key: ChunkKey, _ reason: FetchScheduler.FailureReason, _ refusal: GateProtocol.Refusal = .inputOutput
    ) {
        misses.noteFailed(key, of: blobTable[key.blob], reason, refusal)
        guard let address = blobTable.address(of: key) else { return }
        let mayWaitLonger = settings.limits.outage != nil || heartbeat.hasHungRecently(at: now)
        let errno = reason == .deadline && mayWaitLonger ? UInt32(ETIMEDOUT) : refusal.rawValue
        gate?.send(.fail(at: address, errno: errno))
    }

    /// Notifies the peers, jobs and repairs that wait for a chunk which has left the scheduler.
    private func noteFinished(_ key: ChunkKey, isResident: Bool, _ source: FetchSource?) {
        misses.noteFinished(key, of: blobTable[key.blob], isResident, source, sources, now: now)
        if isResident {
            blobTable[key.blob].setResident(key.chunk)
            sources.peers?.noteResident(blobTable[key.blob].key, key.chunk)
        } else {
            sources.peers?.noteFailed(blobTable[key.blob].key, key.chunk)
        }
        bulk.noteFinished(key, isResident, source, blobTable, now: now)
        repairs.noteFinished(key, isResident)
    }

    // MARK: - Read-ahead

    /// The first read of a resident chunk. It keeps read-ahead going for a reader that no longer misses.
    private func noteHit(_ chunk: Int, handle: UInt32) {
        guard let id = blobTable.id(ofHandle: handle) else { return }
        let key = ChunkKey(id, chunk)
        blobTable.noteAccess(key, isMiss: false, now: now)
        recordings.noteAccess(key)
        readAhead(after: chunk, of: id, isMiss: false)
    }

    /// Requests the chunks that a sequential reader will want next, and after a miss also the chunk's neighbors.
    private func readAhead(after chunk: Int, of id: BlobID, isMiss: Bool) {
        guard let limits = settings.readAhead, !recordings.covers(id), blobTable[id].description != nil else { return }
        // A longer round trip justifies more guesses. While the disk is nearly full, wrong guesses would take the room
        // of chunks that are read.
        let mayGuess = limits.isAdaptive && bulk.hydrationAllowed == nil
        let roundTrip = mayGuess ? scheduler.roundTrip(for: id) : .negligible
        let following = blobTable[id].readAhead(after: chunk, limits, roundTrip)
        requestGuesses(following, after: chunk, of: id)
        guard isMiss else { return }
        let missRoundTrip = mayGuess ? scheduler.roundTrip(aroundMissIn: id) : .negligible
        let neighbors = blobTable[id].readAround(chunk, limits, missRoundTrip) { scheduler.isPending($0) }
        requestGuesses(neighbors, after: chunk, of: id)
    }

    private func requestGuesses(_ guesses: some Sequence<Int>, after chunk: Int, of id: BlobID) {
        let keys =
            guesses
            .filter { blobTable[id].isLikely($0, after: chunk) }
            .map { ChunkKey(id, $0) }
            .filter { !blobTable[id].isResident($0.chunk) && !scheduler.isPending($0) }
        guard !keys.isEmpty else { return }
        metrics.readAheadChunks.increment(by: UInt64(keys.count))
        perform(.want(keys, .readAhead, repair: false))
    }

    // MARK: - Blobs, as images are opened and removed

    private func handle(_ change: FetchEventQueue.BlobChange) {
        switch change {
        case .attach(let connection, let attachments):
            if connection == gate?.number { attach(attachments) }
        case .register(let key, let description, let isMounted): register(key, description, isMounted: isMounted)
        case .refuse(let keys):
            for key in keys { refuse(key) }
        case .files(let key, let files):
            guard let id = blobTable.existing(key) else { return }
            blobTable[id].files = files
            blobTable[id].detector?.files = files
        case .shared(let keys):
            for id in keys.compactMap(blobTable.existing) {
                let isAttached = offerToPeers(id)
                if isAttached { perform(.newSources(id)) }
            }
        case .removed(let manifest, let keys):
            changeImages(of: keys) { $0.remove(manifest) }
            // No `detach` comes for a blob that the gate has never opened.
            for id in keys.compactMap(blobTable.existing) where blobTable[id].isUnused { forget(id) }
        case .detach(let keys):
            for id in keys.compactMap(blobTable.existing) { forget(id) }
        }
    }

    /// Takes the blobs' handles and resident chunks, and resumes the misses and relays that have waited for them.
    private func attach(_ attachments: [BlobAttachment]) {
        for attachment in attachments {
            let id = blobTable.attach(attachment)
            offerToPeers(id)
            for chunk in blobTable.takeOrphans(of: attachment.handle) { noteMiss(chunk, handle: attachment.handle) }
            let earlyRelays = exchange(&blobTable[id].earlyRelays, with: [])
            relay(earlyRelays.sorted(), of: attachment.key, within: nil)
        }
        locate()
    }

    /// Adds an image's description of a blob, and resumes the misses that have waited for one.
    private func register(_ key: BlobKey, _ description: BlobDescription, isMounted: Bool) {
        let id = blobTable.id(of: key)
        if let other = blobTable[id].images.image(contradicting: description) {
            // One of the two manifests is wrong, and its repositories will be of no use.
            logger.warning(
                "two images describe a blob differently: each repository is read according to its own image",
                metadata: [
                    "blob": "\(key.blob)", "manifest": "\(description.manifest)",
                    "repository": "\(description.reference.name)", "other": "\(other.manifest)",
                    "otherRepository": "\(other.description.reference.name)",
                ])
        }
        // A variant is another compressed form of the same blob.
        let newVariants = blobTable.changeImages(of: id) { sources.add(description, isMounted: isMounted, to: &$0) }
        originUpdates.noteNewVariants(newVariants)
        if scheduler.isRegistered(id), !blobTable[id].knownDescriptions.isEmpty {
            originUpdates.noteChange(of: &blobTable[id])
        } else {
            // The scheduler cannot fetch the blob without its first origins.
            updateOrigins(of: id)
        }
        blobTable[id].isRefused = false
        let parked = exchange(&blobTable[id].parkedMisses, with: [])
        guard let handle = blobTable[id].handle else { return }
        for chunk in parked { noteMiss(chunk, handle: handle) }
    }

    /// No description of the blob was found: its parked misses fail, and so do later ones until it is registered.
    private func refuse(_ key: BlobKey) {
        let id = blobTable.id(of: key)
        guard blobTable[id].description == nil else { return }
        blobTable[id].isRefused = true
        let parked = exchange(&blobTable[id].parkedMisses, with: [])
        for chunk in parked { fail(ChunkKey(id, chunk), .unknownBlob) }
    }

    /// Cancels the blob's downloads, and fails the reads that wait for them.
    private func forget(_ id: BlobID) {
        perform(.forget(id))
        blobTable.remove(id)
    }

    /// Tells the cluster which chunks of a blob are resident. False if the blob is not attached.
    @discardableResult
    private func offerToPeers(_ id: BlobID) -> Bool {
        guard let gate, let handle = blobTable[id].handle else { return false }
        sources.peers?.attached(blobTable[id].key, handle: handle, on: gate, residency: blobTable[id].residency)
        return true
    }

    // MARK: - Origins

    private func handle(_ change: FetchEventQueue.OriginChange) {
        switch change {
        case .unmounted(let manifest, let keys): changeImages(of: keys) { $0.noteUnmounted(manifest) }
        case .layerSources(let found): addFallbacks(found)
        case .pulled(let pullsByBlob):
            for (key, pulls) in pullsByBlob {
                guard let id = blobTable.existing(key) else { continue }
                let hasChanged = sources.set(pulls, of: &blobTable[id])
                if hasChanged { originUpdates.noteChange(of: &blobTable[id]) }
            }
        case .beginRegistration: originUpdates.beginRegistration()
        case .endRegistration: originUpdates.endRegistration()
        }
    }

    /// The scheduler gets the resulting origins at once, or for a complete blob when it next needs them.
    private func changeImages(of keys: [BlobKey], _ change: (inout BlobImages) -> Void) {
        for id in keys.compactMap(blobTable.existing) {
            blobTable.changeImages(of: id) { change(&$0.images) }
            if blobTable[id].isComplete {
                blobTable[id].hasStaleOrigins = true
            } else {
                updateOrigins(of: id)
            }
        }
    }

    /// Adds repositories that have a blob for any image. They are asked when its images' own repositories fail.
    private func addFallbacks(_ found: [Digest: [Reference]]) {
        let ids = Set(found.keys.flatMap { blobTable.ids(storedAs: $0) })
        for id in ids.sorted() {
            let hasChanged = sources.add(layerSources: found, to: &blobTable[id])
            if hasChanged { originUpdates.noteChange(of: &blobTable[id]) }
        }
    }

    /// Looks up the fallbacks of newly registered blobs, and gives the scheduler the origins that have changed.
    private func flushOriginUpdates() {
        originUpdates.startLookup(with: locator, results: fetchQueue)
        for id in originUpdates.takeChanged() { updateOrigins(of: id) }
    }

    /// Gives the scheduler a blob's layout and all its origins. Readers may be waiting for a new one.
    private func updateOrigins(of id: BlobID) {
        let hasChanged = sources.updateOrigins(of: &blobTable[id], in: &scheduler)
        if hasChanged { perform(.newSources(id)) }
    }

    private func forgetUnusedOrigins() {
        let unused = sources.sweep(&blobTable)
        scheduler.forget(origins: unused)
    }

    // MARK: - Chunks that no local reader waits for

    private func handle(_ request: FetchEventQueue.ChunkRequest) {
        switch request {
        case .relay(let key, let chunks, let trace): relay(chunks, of: key, within: trace)
        case .follow(let key, let chunk, let trace):
            guard let id = blobTable.existing(key), scheduler.isPending(ChunkKey(id, chunk)) else { return }
            misses.follow(ChunkKey(id, chunk), of: blobTable[id], within: trace)
        case .repair(let key, let chunks, let completion): repair(chunks, of: key, completion)
        case .share(let chunk, let key, let locations, let completion):
            // Deduplication: the gate stores a resident chunk together with its first resident copy.
            let target = blobTable.address(ofResident: chunk, in: key)
            let source = locations.compactMap { blobTable.address(ofResident: $0.chunk, in: $0.blob) }.first
            let isSent = copies.send(to: target, from: source, for: .sharing(completion: completion), over: gate)
            if !isSent { completion() }
        }
    }

    /// Fetches absent chunks for another node, which then gets them from this one.
    private func relay(_ chunks: [Int], of key: BlobKey, within trace: TraceContext?) {
        guard gate != nil, let id = blobTable.existing(key), let description = blobTable[id].description else { return }
        guard blobTable[id].handle != nil else { return blobTable[id].earlyRelays.formUnion(chunks) }
        let count = description.layout.index.count
        let absent = chunks.filter { $0 >= 0 && $0 < count && !blobTable[id].isResident($0) }.map { ChunkKey(id, $0) }
        if let trace {
            for chunk in absent { misses.follow(chunk, of: blobTable[id], within: trace) }
        }
        if !absent.isEmpty { perform(.want(absent, .relayed, repair: false)) }
    }

    /// Fetches chunks again that have wrong bytes on disk. `completion` gets those that were repaired.
    private func repair(_ chunks: [Int], of key: BlobKey, _ completion: @escaping @Sendable (Set<Int>) -> Void) {
        guard gate != nil, let id = blobTable.existing(key), blobTable[id].description != nil, !chunks.isEmpty else {
            return completion([])
        }
        repairs.add(chunks, of: id, completion: completion)
        perform(.want(chunks.map { ChunkKey(id, $0) }, .background, repair: true))
        locate()
    }

    private func handle(_ command: FetchEventQueue.Command) {
        switch command {
        case .startBulk(let request): bulk.start(request, &blobTable, now: now)
        case .stopBulk(let job): bulk.stop(job)
        case .hasten(let job, let delay, let exposed): bulk.hasten(job, to: now + delay, exposedTo: now + exposed)
        case .holdHydration(let exceptions): bulk.hydrationAllowed = exceptions
        case .hydrationRate(let rate, let usesIdleDisk):
            bulk.usesIdleDisk = usesIdleDisk
            bulk.setHydrationRate(rate)
        case .rates(let limits):
            scheduler.setRates(limits)
            perform(.tick)
        case .startRecording(let recording, let keys, let isPassive):
            recordings.start(recording, of: keys.map { blobTable.id(of: $0) }, isPassive: isPassive)
        case .endRecording(let recording): recordings.end(recording)
        }
    }

    /// Lets each job that is due request its next chunks, and ends those that are done.
    private func runBulkJobs() {
        guard gate != nil else { return }
        bulk.rotate(now: now)
        bulk.updateExposure(blobTable, now: now) { sources.peers?.knowsCompleteCopy(of: $0) == true }
        for job in bulk.due(at: now) {
            guard let (keys, rank) = bulk.batch(of: job, blobTable, scheduler, recordings, now: now) else { continue }
            perform(.want(keys, rank, repair: false))
            locate()
        }
        bulk.endFinished(blobTable, now: now)
        if let key = bulk.beginSync(now: now) {
            // The gate syncs when it is asked to copy a chunk onto itself.
            let address = blobTable[key.blob].address(ofResident: key.chunk)
            let isSent = copies.send(to: address, from: address, for: .sync, over: gate)
            if !isSent { bulk.endSync(now: nil) }
        }
    }

    // MARK: - Queries that change state; FetchEventQueue has the others

    func snapshot() -> FetchEventQueue.Snapshot {
        FetchEventQueue.Snapshot(
            quarantined: scheduler.quarantined.map { blobTable[$0].key }, pendingDemand: scheduler.pendingDemand,
            used: blobTable.takeUsed())
    }

    /// Charges a download that bypasses the engine to the rate limits. The caller waits, and then pays what is left.
    func pay(_ bytes: Int, isRegistry: Bool) -> (left: Int, wait: Duration) {
        scheduler.pay(bytes, isRegistry: isRegistry, range: nil, now: now)
    }
}

import AgentTelemetry
import Catalogue
import ChunkCore
import FetchScheduling
import Glibc
import LinuxSystem
import Logging
import OCISpec
import Telemetry

/// The shell around `FetchScheduler`: it turns the inputs of a `FetchEventQueue` into the scheduler's events, and has
/// its directives carried out. A miss goes through `noteMiss`, `perform`, `locate`, `fetch` and `noteFilled`.
///
/// Not thread-safe: one thread calls `run`, and owns all state. Bytes never pass through it.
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

    /// Interval at which waiting bulk jobs and rate-limited streams are looked at.
    private static let pollInterval = Duration.milliseconds(20)

    let settings: Settings
    private let fetchQueue: FetchEventQueue
    private let metrics: AgentMetrics
    private let logger: Logger
    private let start = Monotonic.now
    private var gate: GateConnection?
    private(set) var blobTable = FetchBlobTable()
    private(set) var scheduler: FetchScheduler
    private let locator: ChunkLocator
    private var sources: SourceTable
    private var ranges: RangeRunner
    private var misses: MissTracker
    private var heartbeat: EngineHeartbeat
    private(set) var bulk: BulkJobs
    private var copies = ResidentCopies()
    private var repairs: Repairs = Repairs()
    private(set) var recordings: Recordings = Recordings()
    /// Chunks to be looked up in the catalogue, collected over one turn.
    private var toLocate: [ChunkKey] = []
    /// Blobs with new images that the scheduler has not been told of. A restart describes a base layer once for each
    /// of its images, and a turn tells the scheduler only once.
    private var described: Set<BlobID> = []
    /// Stored blobs whose further repositories are to be looked up in the catalogue, collected over one turn.
    private var newForms: Set<Digest> = []
    /// The number of these lookups that are under way, and the last. Each waits for the one before.
    private var formLookups: (count: Int, last: Task<Void, Never>?) = (0, nil)
    /// The number of times in which no refusal is final: see `FetchEventQueue.Input.describing`.
    private var describing: Int = 0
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
        scheduler = FetchScheduler(limits: settings.limits, seed: Monotonic.now.nanoseconds)
        locator = ChunkLocator(catalogue: catalogue, peers: sources.peers, metrics: metrics, mayCopy: mayCopy)
        ranges = RangeRunner(
            arena: arena, limits: settings.slots, decoders: decoders, results: fetchQueue, metrics: metrics,
            logger: logger)
        misses = MissTracker(recorder: spans, metrics: metrics, logger: logger)
        heartbeat = EngineHeartbeat(deadline: settings.limits.deadline)
        bulk = BulkJobs(
            hydrationRate: settings.hydrationRate, stateDirectory: settings.stateDirectory, metrics: metrics)
        bulk.usesIdleDisk = settings.usesIdleDisk
    }

    /// Monotonic time since the engine's start.
    private var now: Duration { .nanoseconds(Int64(Monotonic.now.nanoseconds - start.nanoseconds)) }

    /// Handles inputs on the caller's thread until `stop`.
    package func run() {
        let (demand, speculative): (Gauge, Gauge) = (metrics.pending["demand"], metrics.pending["speculative"])
        while true {
            let deadline = nextWake().map { wake in
                Monotonic(nanoseconds: start.nanoseconds + UInt64(max(0, wake / .nanoseconds(1))))
            }
            let inputs: [FetchEventQueue.Input] = fetchQueue.take(until: deadline)
            for event in ranges.measurements(now: now) { perform(event) }
            for input in inputs {
                handle(input)
                if case .stop = input { return }
            }
            if let gate, let request = heartbeat.beat(at: now) { gate.send(request) }
            if let timed = scheduler.nextDeadline, timed <= now { perform(.tick) }
            tellDescribed()
            locate()
            scheduler.forget(origins: sources.sweep(&blobTable))
            if let outage = settings.limits.outage, misses.needsExtension(outage, scheduler, now: now) {
                gate?.send(outage.request)
            }
            runBulk()
            ranges.chargeInstallments(to: &scheduler, now: now)
            ranges.restArena(isSchedulerIdle: scheduler.isIdle, now: now)
            ranges.slots.setDemandPending(scheduler.urgentDemand > 0)
            demand.set(scheduler.pendingDemand)
            speculative.set(scheduler.pendingSpeculative)
        }
    }

    /// The next time at which something is due without a message; nil when nothing is.
    private func nextWake() -> Duration? {
        var wake: Duration? = scheduler.nextDeadline
        func consider(_ time: Duration?) { if let time { wake = min(wake ?? time, time) } }
        if gate != nil { consider(heartbeat.next) }
        consider(ranges.arenaRelease)
        consider(ranges.nextInstallment.map { max($0, now + Self.pollInterval) })
        if settings.limits.outage != nil { consider(misses.nextCheck) }
        if gate != nil { consider(bulk.nextStart.map { max($0, now + Self.pollInterval) }) }
        return wake
    }

    private func handle(_ input: FetchEventQueue.Input) {
        switch input {
        case .gateUp(let connection):
            gate = connection
            heartbeat.restart(at: now)
        case .gateDown: noteGateDown()
        case .gate(let number, let event): if number == gate?.number { noteGate(event) }
        case .located(let answers): noteLocated(answers)
        case .rangeEnded(let id, let delivered, let end): noteRangeEnded(id, delivered, end)
        case .undecodable(let key, let plan): noteUndecodable(key, plan)
        case .deltaFailed(let key, let range):
            misses.spans.spoiled(key, now: SpanRecorder.now)
            perform(.deltaFailed(key, range: range))
        case .evictionEnded(let made):
            isEvicting = false
            perform(.evictionEnded(made))
        case .attach(let number, let attachments): if number == gate?.number { attach(attachments) }
        case .describe(let key, let description, let isMounted): describe(key, description, isMounted: isMounted)
        case .files(let key, let files):
            guard let id = blobTable.existing(key) else { return }
            blobTable[id].files = files
            blobTable[id].detector?.files = files
        case .unmounted(let manifest, let keys): change(keys) { $0.noteUnmounted(manifest) }
        case .removed(let manifest, let keys):
            change(keys) { $0.remove(manifest) }
            // The gate has never opened these.
            for id in keys.compactMap(blobTable.existing)
            where blobTable[id].description == nil && blobTable[id].handle == nil {
                forget(id)
            }
        case .layerSources(let found): add(layerSources: found)
        case .storedSources(let found):
            formLookups.count -= 1
            add(layerSources: found)
        case .pulled(let found):
            for (key, pulled) in found {
                if let id = blobTable.existing(key), sources.set(pulled, of: &blobTable[id]) {
                    noteChangedOrigins(of: id)
                }
            }
        case .describing(let isBegun): describing += isBegun ? 1 : -1
        case .shared(let keys):
            for id in keys.compactMap(blobTable.existing) where offerToPeers(id) { perform(.newSources(id)) }
        case .refuse(let keys): for key in keys { refuse(key) }
        case .detach(let keys): for id in keys.compactMap(blobTable.existing) { forget(id) }
        case .rates(let limits):
            scheduler.setRates(limits)
            perform(.tick)
        case .hydrationRate(let rate, let usesIdleDisk):
            bulk.usesIdleDisk = usesIdleDisk
            bulk.setHydrationRate(rate)
        case .holdHydration(let allowed): bulk.hydrationAllowed = allowed
        case .hasten(let id, let delay): bulk.hasten(id, to: now + delay)
        case .startBulk(let request): bulk.start(request, &blobTable, now: now)
        case .stopBulk(let id): bulk.stop(id)
        case .startRecording(let id, let keys, let isPassive):
            recordings.start(id, of: keys.map { blobTable.id(of: $0) }, isPassive: isPassive)
        case .endRecording(let id): recordings.end(id)
        case .relay(let key, let chunks, let asker): relay(key, chunks, within: asker)
        case .follow(let key, let chunk, let asker):
            guard let id = blobTable.existing(key), scheduler.isPending(ChunkKey(id, chunk)) else { return }
            misses.follow(ChunkKey(id, chunk), of: blobTable[id], within: asker)
        case .repair(let key, let chunks, let completion): repair(key, chunks, completion)
        case .share(let chunk, let blob, let locations, let completion):
            share(chunk, of: blob, with: locations, completion)
        case .question(let answer): answer(self)
        case .stop:
            ranges.cancelAll()
            bulk.abandon()
            copies.abandon()
            repairs.abandon()
        }
    }

    // MARK: - The path of a miss

    private func noteGate(_ event: GateProtocol.Event) {
        switch event {
        case .miss(let at): noteMiss(at.blob, Int(at.chunk))
        case .touched(let list):
            for at in list {
                guard let id = blobTable.id(ofHandle: at.blob) else { continue }
                blobTable.noteAccess(ChunkKey(id, Int(at.chunk)), isMiss: false, now: now)
                recordings.noteAccess(ChunkKey(id, Int(at.chunk)))
                readAhead(id, Int(at.chunk), isMiss: false)
            }
        case .filled(let at, let slot, let status, let errno):
            switch copies.take(at, slot: slot) {
            case nil: noteFilled(at, slot, status, errno)
            case .sync: bulk.endSync(now: now)
            case .sharing(let completion): completion()
            }
        case .residencyBits(let handle, _, let bits):
            // These chunks are left after the gate could not sync the blob's data.
            guard let id = blobTable.id(ofHandle: handle) else { return }
            blobTable[id].residency = bits
            offerToPeers(id)
            bulk.noteLoss(in: id, now: now)
        case .helloReply, .reply, .image, .end, .counters, .verified, .snapshotUsage, .snapshots, .blocked: break
        }
    }

    private func noteMiss(_ handle: UInt32, _ chunk: Int) {
        guard let id = blobTable.id(ofHandle: handle) else {
            if !blobTable.hasOrphans(of: handle) { fetchQueue.publisher.yield(.unattached(handle: handle)) }
            if blobTable.keepOrphan(chunk, handle: handle) { return }
            gate?.send(
                .fail(at: .init(blob: handle, chunk: UInt32(chunk)), errno: GateProtocol.Refusal.inputOutput.rawValue))
            return
        }
        let key = ChunkKey(id, chunk)
        blobTable.noteAccess(key, isMiss: true, now: now)
        recordings.noteAccess(key)
        if blobTable[id].isRefused { return fail(key, .unknownBlob) }
        guard blobTable[id].description != nil else {
            if blobTable[id].waiting.isEmpty { fetchQueue.publisher.yield(.undescribed(blobTable[id].key)) }
            return blobTable[id].waiting.append(chunk)
        }
        misses.noteMiss(key, of: blobTable[id], now: now)
        perform(.miss(key))
        if blobTable[id].earlyMisses?.append(chunk) == nil { readAhead(id, chunk, isMiss: true) }
    }

    private func noteLocated(_ answers: [(key: ChunkKey, locations: [ChunkLocation])]) {
        tellDescribed()
        let located: [LocatedChunk] = locator.sources(
            for: answers, blobTable, scheduler, expectsSources: describing > 0
        ) {
            bulk.isOnlyFromPeers($0, scheduler)
        }
        perform(.located(located))
        for (key, _) in answers {
            for chunk in blobTable[key.blob].earlyMisses.take() ?? [] { readAhead(key.blob, chunk, isMiss: true) }
        }
    }

    /// Asks for the chunks that the reader of this one will want next.
    private func readAhead(_ id: BlobID, _ chunk: Int, isMiss: Bool) {
        guard let limits = settings.readAhead, !recordings.covers(id), blobTable[id].description != nil else { return }
        // While the disk is nearly full, wrong guesses would take the room of chunks that are read.
        let mayGuess: Bool = limits.isAdaptive && bulk.hydrationAllowed == nil
        let roundTrip: RoundTrip = mayGuess ? scheduler.roundTrip(for: id) : .negligible
        wantAhead(blobTable[id].readAhead(after: chunk, limits, roundTrip), of: id, after: chunk)
        guard isMiss else { return }
        let around: RoundTrip = mayGuess ? scheduler.roundTrip(aroundMissIn: id) : .negligible
        wantAhead(blobTable[id].readAround(chunk, limits, around) { scheduler.isPending($0) }, of: id, after: chunk)
    }

    private func wantAhead(_ chunks: some Sequence<Int>, of id: BlobID, after chunk: Int) {
        let keys: [ChunkKey] = chunks.filter { blobTable[id].isLikely($0, after: chunk) }.map { ChunkKey(id, $0) }
            .filter { !blobTable[id].isResident($0.chunk) && !scheduler.isPending($0) }
        guard !keys.isEmpty else { return }
        metrics.readAheadChunks.increment(by: UInt64(keys.count))
        perform(.want(keys, .readAhead, repair: false))
    }

    /// Passes an event to the scheduler, and carries out its directives.
    private func perform(_ event: FetchScheduler.Event) {
        for directive in scheduler.handle(event, now: now) {
            switch directive {
            case .locate(let key): toLocate.append(key)
            case .copy(let to, let from): copy(to, from)
            case .fetch(let plan): fetch(plan)
            case .cancel(let id): ranges.cancel(id)
            case .hasten(let id): ranges.hasten(id)
            case .fail(let key, let refusal, let reason): fail(key, reason, refusal)
            case .settled(let key, _, let resident, let source): noteSettled(key, resident, source)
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

    /// Looks up the collected chunks at once, so that they are fetched together. With only one blob on the node, the
    /// catalogue has no other locations for them.
    private func locate() {
        while !toLocate.isEmpty {
            tellDescribed()
            let keys = toLocate
            toLocate = []
            for id in Set(keys.map(\.blob)).sorted() where blobTable[id].hasStaleOrigins { tellOrigins(of: id) }
            guard blobTable.count > 1 || formLookups.count > 0 else {
                handle(.located(keys.map { ($0, []) }))
                continue
            }
            let asked = keys.compactMap { key in
                blobTable[key.blob].description.map {
                    (key, blobTable[key.blob].key, $0.layout.index[key.chunk].digest)
                }
            }
            Task { [locator, fetchQueue, formLookup = formLookups.last] in
                let locations: [(ChunkKey, [ChunkLocation])] = await locator.locations(of: asked)
                // Otherwise a repository that is gone could fail the chunk before the others are known.
                await formLookup?.value
                fetchQueue.post(.located(locations))
            }
        }
    }

    private func copy(_ to: ChunkKey, _ from: ChunkKey) {
        misses.spans.copy(to, now: SpanRecorder.now)
        guard let toHandle = blobTable[to.blob].handle, let fromHandle = blobTable[from.blob].handle else {
            return perform(.filled(to, .unknown, errno: 0))
        }
        gate?.send(
            .copy(
                to: .init(blob: toHandle, chunk: UInt32(to.chunk)),
                from: .init(blob: fromHandle, chunk: UInt32(from.chunk))))
    }

    private func fetch(_ plan: RangePlan) {
        // The registry stays among the sources of such chunks, since a reader may yet join them.
        if bulk.forbids(plan, scheduler) { return perform(.rangeEnded(id: plan.id, delivered: 0, failure: .local)) }
        let blob = blobTable[plan.blob]
        guard let gate, let handle = blob.handle,
            let description = plan.source.origin.flatMap({ blob.knownDescriptions[$0] }) ?? blob.description
        else { return perform(.rangeEnded(id: plan.id, delivered: 0, failure: .permanent)) }
        let trace = misses.spans.fetch(plan, source: sources.name(of: plan.source, blob), now: SpanRecorder.now)
        let request = SourceRequest(
            plan: plan, blob: blob.key, description: description,
            reference: sources.reference(of: plan.source, blob) ?? description.reference, trace: trace)
        guard let source = sources[plan.source], ranges.start(request, from: source, to: gate, handle: handle, now: now)
        else {
            // A parent's `absent` uses up no try, so the same peer would be chosen without end.
            let failure: FetchFailure = plan.source.peer == nil ? .absent : .local
            return perform(.rangeEnded(id: plan.id, delivered: 0, failure: failure))
        }
    }

    private func noteRangeEnded(_ id: UInt64, _ delivered: Int, _ end: RangeEnd) {
        if let request: SourceRequest = ranges.remove(id) {
            if let isUsed: Bool = end.usesCheckpoints {
                change([request.blob]) { $0.useCheckpoints(isUsed, in: request.description.manifest) }
            }
            let plan: RangePlan = request.plan
            if end.isDamaged, delivered < plan.chunks.count {
                noteUndecodable(ChunkKey(plan.blob, plan.chunks.lowerBound + delivered), plan)
            }
        }
        misses.spans.ended(
            range: id, delivered: delivered, result: end.word, isError: end.isError, now: SpanRecorder.now)
        perform(.rangeEnded(id: id, delivered: delivered, failure: end.failure))
    }

    private func noteUndecodable(_ key: ChunkKey, _ plan: RangePlan) {
        misses.spans.spoiled(key, now: SpanRecorder.now)
        perform(.undecodable(key, from: plan.source, isPastCaches: plan.bypassCaches))
    }

    /// Takes the gate's verdict on a fill or a copy.
    private func noteFilled(
        _ at: GateProtocol.ChunkAddress, _ slot: UInt32, _ status: GateProtocol.FillStatus, _ errno: UInt32
    ) {
        let given = gate.flatMap { ranges.slots.giveBack(slot, connection: $0.number) }
        guard let id = blobTable.id(ofHandle: at.blob) else { return }
        let key: ChunkKey = ChunkKey(id, Int(at.chunk))
        if status == .resident, !blobTable[id].isResident(key.chunk) {
            blobTable[id].setResident(key.chunk)
            if !scheduler.isPending(key) {
                // The chunk came along with others, so the scheduler will not report it.
                sources.peers?.noteResident(blobTable[id].key, key.chunk)
                bulk.noteUnrequested(key, from: given?.source, blobTable, now: now)
            }
        }
        misses.noteFill(key, of: blobTable[id], status, from: given, sources)
        perform(.filled(key, status, errno: errno, from: given?.source))
    }

    private func noteSettled(_ key: ChunkKey, _ resident: Bool, _ source: FetchSource?) {
        misses.noteSettled(key, of: blobTable[key.blob], resident, source, sources, now: now)
        if resident { blobTable[key.blob].setResident(key.chunk) }
        if let peers = sources.peers {
            let blob = blobTable[key.blob].key
            if resident { peers.noteResident(blob, key.chunk) } else { peers.noteFailed(blob, key.chunk) }
        }
        bulk.noteSettled(key, resident, source, blobTable, now: now)
        repairs.noteSettled(key, resident)
    }

    private func fail(
        _ key: ChunkKey, _ reason: FetchScheduler.FailureReason, _ refusal: GateProtocol.Refusal = .inputOutput
    ) {
        misses.noteFailed(key, of: blobTable[key.blob], reason, refusal)
        guard let handle = blobTable[key.blob].handle else { return }
        let mayWaitLonger = settings.limits.outage != nil || heartbeat.hasHungRecently(at: now)
        let code: UInt32 = reason == .deadline && mayWaitLonger ? UInt32(ETIMEDOUT) : refusal.rawValue
        gate?.send(.fail(at: .init(blob: handle, chunk: UInt32(key.chunk)), errno: code))
    }

    private func noteGateDown() {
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

    // MARK: - Blobs

    private func attach(_ attachments: [BlobAttachment]) {
        for attachment in attachments {
            let id = blobTable.attach(attachment)
            offerToPeers(id)
            for chunk in blobTable.takeOrphans(of: attachment.handle) { noteMiss(attachment.handle, chunk) }
            relay(attachment.key, exchange(&blobTable[id].earlyRelays, with: []).sorted(), within: nil)
        }
        locate()
    }

    /// Tells the cluster which chunks of a blob are resident. False if the blob is not attached.
    @discardableResult
    private func offerToPeers(_ id: BlobID) -> Bool {
        guard let gate, let handle = blobTable[id].handle else { return false }
        sources.peers?.attached(blobTable[id].key, handle: handle, on: gate, residency: blobTable[id].residency)
        return true
    }

    private func describe(_ key: BlobKey, _ description: BlobDescription, isMounted: Bool) {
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
        newForms.formUnion(blobTable.changeImages(of: id) { sources.add(description, isMounted: isMounted, to: &$0) })
        if scheduler.isRegistered(id), !blobTable[id].knownDescriptions.isEmpty {
            noteChangedOrigins(of: id)
        } else {
            tellOrigins(of: id)
        }
        blobTable[id].isRefused = false
        let waiting: [Int] = exchange(&blobTable[id].waiting, with: [])
        guard let handle = blobTable[id].handle else { return }
        for chunk in waiting { noteMiss(handle, chunk) }
    }

    private func refuse(_ key: BlobKey) {
        let id = blobTable.id(of: key)
        guard blobTable[id].description == nil else { return }
        blobTable[id].isRefused = true
        let waiting: [Int] = exchange(&blobTable[id].waiting, with: [])
        for chunk in waiting { fail(ChunkKey(id, chunk), .unknownBlob) }
    }

    private func change(_ keys: [BlobKey], _ body: (inout BlobImages) -> Void) {
        for id in keys.compactMap(blobTable.existing) {
            blobTable.changeImages(of: id) { body(&$0.images) }
            if blobTable[id].isComplete { blobTable[id].hasStaleOrigins = true } else { tellOrigins(of: id) }
        }
    }

    private func add(layerSources found: [Digest: [Reference]]) {
        for id in Set(found.keys.flatMap { blobTable.ids(storedAs: $0) }).sorted() {
            if sources.add(layerSources: found, to: &blobTable[id]) { noteChangedOrigins(of: id) }
        }
    }

    private func forget(_ id: BlobID) {
        perform(.forget(id))
        blobTable.remove(id)
    }

    /// A complete blob needs its repositories only after damage, so a base layer's are not sorted for each of its images.
    private func noteChangedOrigins(of id: BlobID) {
        if blobTable[id].isComplete { blobTable[id].hasStaleOrigins = true } else { described.insert(id) }
    }

    private func tellDescribed() {
        if !newForms.isEmpty {
            let forms: Set<Digest> = exchange(&newForms, with: [])
            formLookups.count += 1
            formLookups.last = Task { [locator, fetchQueue, previous = formLookups.last] in
                let found: [Digest: [Reference]] = await locator.layerSources(of: forms)
                await previous?.value
                fetchQueue.post(.storedSources(found))
            }
        }
        guard !described.isEmpty else { return }
        for id in exchange(&described, with: []).sorted() { tellOrigins(of: id) }
    }

    /// Tells the scheduler of all repositories that name the blob. Readers may be waiting for a new one.
    private func tellOrigins(of id: BlobID) {
        blobTable[id].hasStaleOrigins = false
        let found = sources.origins(of: blobTable[id])
        blobTable[id].knownDescriptions = found.reduce(into: [:]) { $0[$1.origin.origin] = $1.description }
        guard let layout = blobTable[id].description?.layout else { return }
        scheduler.layoutsByOrigin[id] = blobTable[id].knownDescriptions.mapValues(\.layout)
        let origins = found.map(\.origin)
        guard !scheduler.isRegistered(id) || origins != blobTable[id].knownOrigins else { return }
        blobTable[id].knownOrigins = origins
        scheduler.register(id, layout, from: origins)
        perform(.newSources(id))
    }

    // MARK: - Chunks that no local reader waits for

    /// Lets every job ask for more chunks, and ends jobs that are done.
    private func runBulk() {
        guard gate != nil else { return }
        bulk.rotate(now: now)
        for job in bulk.due(at: now) {
            guard let (keys, rank) = bulk.batch(of: job, blobTable, scheduler, recordings, now: now) else { continue }
            perform(.want(keys, rank, repair: false))
            locate()
        }
        bulk.endFinished(blobTable, now: now)
        if let key: ChunkKey = bulk.beginSync(now: now) {
            let at: GateProtocol.ChunkAddress? = address(ofResident: key)
            if !copies.send(to: at, from: at, for: .sync, over: gate) { bulk.endSync(now: nil) }
        }
    }

    private func address(ofResident key: ChunkKey) -> GateProtocol.ChunkAddress? {
        blobTable[key.blob].address(ofResident: key.chunk)
    }

    private func share(
        _ chunk: Int, of blob: BlobKey, with locations: [ChunkLocation], _ completion: @escaping @Sendable () -> Void
    ) {
        func find(_ chunk: Int, _ blob: BlobKey) -> GateProtocol.ChunkAddress? {
            blobTable.existing(blob).flatMap { address(ofResident: ChunkKey($0, chunk)) }
        }
        let (to, from) = (find(chunk, blob), locations.compactMap { find($0.chunk, $0.blob) }.first)
        if !copies.send(to: to, from: from, for: .sharing(completion: completion), over: gate) { completion() }
    }

    /// Fetches those of these chunks that are absent and not on their way.
    private func relay(_ key: BlobKey, _ chunks: [Int], within asker: TraceContext?) {
        guard gate != nil, let id = blobTable.existing(key), let description = blobTable[id].description else { return }
        guard blobTable[id].handle != nil else { return blobTable[id].earlyRelays.formUnion(chunks) }
        let count = description.layout.index.count
        let keys = chunks.filter { $0 >= 0 && $0 < count && !blobTable[id].isResident($0) }.map { ChunkKey(id, $0) }
        if let asker { for key in keys { misses.follow(key, of: blobTable[id], within: asker) } }
        if !keys.isEmpty { perform(.want(keys, .relayed, repair: false)) }
    }

    private func repair(_ key: BlobKey, _ chunks: [Int], _ completion: @escaping @Sendable (Set<Int>) -> Void) {
        guard gate != nil, let id = blobTable.existing(key), blobTable[id].description != nil, !chunks.isEmpty else {
            return completion([])
        }
        repairs.add(chunks, of: id, completion: completion)
        perform(.want(chunks.map { ChunkKey(id, $0) }, .background, repair: true))
        locate()
    }

    // MARK: - Questions

    func snapshot() -> FetchEventQueue.Snapshot {
        FetchEventQueue.Snapshot(
            quarantined: scheduler.quarantined.map { blobTable[$0].key }, pendingDemand: scheduler.pendingDemand,
            used: blobTable.takeUsed())
    }

    func lostBlobs() -> [BlobKey: Loss] {
        var lost: [BlobKey: Loss] = [:]
        for (key, loss) in scheduler.lost(now: now) where !blobTable[key.blob].isResident(key.chunk) {
            lost[blobTable[key.blob].key] = loss
        }
        return lost
    }

    /// Chunks of blobs that the engine does not know are left out.
    func waits(for addresses: [GateProtocol.ChunkAddress]) -> [GateProtocol.ChunkAddress: ChunkWait] {
        addresses.reduce(into: [:]) { waits, at in
            guard let id = blobTable.id(ofHandle: at.blob) else { return }
            waits[at] = ChunkWait(ChunkKey(id, Int(at.chunk)), of: blobTable[id], scheduler, sources, now: now)
        }
    }

    func pay(_ bytes: Int, isRegistry: Bool) -> (left: Int, wait: Duration) {
        scheduler.pay(bytes, isRegistry: isRegistry, range: nil, now: now)
    }
}

import AgentTelemetry
import Catalogue
import ChunkCore
import FetchScheduling
import Glibc
import LinuxSystem
import Telemetry

/// Background fetches, on which no reader is blocked: replay, hydration and prefetch. It decides which chunks they
/// request next, and reports their progress.
struct BulkJobs {
    /// Pause after which a hydration that could not get everything tries again.
    static let hydrationPause = Duration.seconds(30)

    /// Time between two checks of which blobs peers have.
    private static let exposureInterval = Duration.milliseconds(250)

    /// Limit of hydration jobs that are looked at in a turn. They take the link one after the other anyway.
    static let maxHydrating: Int = 64

    /// While the disk is nearly full, the hydration jobs that may go on; nil when all may.
    var hydrationAllowed: Set<UInt64>?
    private var jobs: [BulkJob] = []
    /// The pending chunks that only retention has requested. They stay here when their job is stopped.
    private var retained: Set<ChunkKey> = []
    /// Hydration jobs that wait for their time or for a slot. They cost a miss nothing.
    private var resting = RestingJobs()
    private var pacer: HydrationPacer
    /// For exposed blobs, unless `hydrate.rate` is set. It only makes them wait for readers.
    private var urgentPacer = HydrationPacer(bytesPerSecond: nil, largestChunk: Limits.maxChunkSize)
    /// `hydrate.rate`. Nil is unlimited, and then hydration does not yield the disk either.
    private var hydrationRate: UInt64?
    private var disk = HydrationDiskShare()
    private let diskCounters: DiskCounters?
    /// False if `hydrate.rate` is set, and the disk then always counts as busy.
    var usesIdleDisk: Bool = false
    private var watchedCounters: DiskCounters? { usesIdleDisk ? diskCounters : nil }
    private var lastHydrated: ChunkKey?
    private let optionalWork: OptionalWork
    private let metrics: AgentMetrics

    init(
        hydrationRate: UInt64?, stateDirectory: String? = nil, optionalWork: OptionalWork = OptionalWork(),
        metrics: AgentMetrics
    ) {
        self.optionalWork = optionalWork
        diskCounters = stateDirectory.flatMap { try? DiskCounters(below: $0) }
        pacer = HydrationPacer(bytesPerSecond: hydrationRate, largestChunk: Limits.maxChunkSize)
        self.hydrationRate = hydrationRate
        self.metrics = metrics
    }

    mutating func setHydrationRate(_ rate: UInt64?) {
        hydrationRate = rate
        pacer.setRate(rate.map { min($0, disk.rate ?? .max) })
    }

    /// A hydrated chunk, if it is time to measure the disk by syncing it. Call `endSync` afterwards.
    mutating func beginSync(now: Duration) -> ChunkKey? {
        disk.beginSync(now: now) { [watchedCounters] in watchedCounters?.read() } ? lastHydrated : nil
    }

    /// - Parameter now: nil if the gate has not answered.
    mutating func endSync(now: Duration?) {
        guard let now else { return disk.cancelSync() }
        disk.endSync(now: now) { [watchedCounters] in watchedCounters?.read() }
        setHydrationRate(hydrationRate)
    }

    /// About the bytes that prefetches have yet to write. A blob of several jobs counts once.
    func unwritten(_ blobTable: FetchBlobTable) -> UInt64 {
        let running = (jobs + resting.all).filter { $0.kind == .prefetch }
        return Set(running.flatMap(\.portions).map(\.blob)).reduce(0) { sum, blob in
            let entry = blobTable[blob]
            guard entry.handle != nil, entry.chunkCount > 0 else { return sum }
            let absent: Int = entry.chunkCount - entry.residency.reduce(0) { $0 + $1.nonzeroBitCount }
            return sum + entry.rawSize / UInt64(entry.chunkCount) * UInt64(max(0, absent))
        }
    }

    mutating func start(_ request: FetchEventQueue.BulkRequest, _ blobTable: inout FetchBlobTable, now: Duration) {
        let job = BulkJob(
            id: request.id, kind: request.kind,
            portions: request.portions.map { (blobTable.id(of: $0.blob), $0.chunks) },
            notBefore: now + request.delay, isOptional: request.delay != .zero, progress: request.progress,
            completion: request.completion)
        jobs.append(job)
        // The chunks of a trace start no read-ahead. The trace itself names the chunks that follow.
        guard job.kind == .replay else { return }
        for (blob, chunks) in job.portions {
            guard let chunks else { continue }
            if request.isLearned { blobTable[blob].setLearned(chunks) } else { blobTable[blob].setTraced(chunks) }
        }
    }

    /// Makes a hydration that of a container's image, and lets it begin by this time.
    /// - Parameter exposedTime: an earlier time for its exposed blobs.
    mutating func hasten(_ id: UInt64, to time: Duration, exposedTo exposedTime: Duration? = nil) {
        func change(_ job: inout BulkJob) {
            var exposure = job.exposure ?? BulkJob.Exposure(othersNotBefore: job.notBefore)
            exposure.othersNotBefore = min(exposure.othersNotBefore, time)
            job.exposure = exposure
            job.notBefore = min(job.notBefore, exposedTime ?? time)
        }
        if var job: BulkJob = resting.remove(id) {
            change(&job)
            return resting.add(job)
        }
        if let number = jobs.firstIndex(where: { $0.id == id }) { change(&jobs[number]) }
    }

    /// Updates the exposed blobs of the running hydrations, since peers come and go.
    mutating func updateExposure(_ blobTable: FetchBlobTable, now: Duration, isOnPeer: (BlobKey) -> Bool) {
        for number in jobs.indices {
            guard let exposure = jobs[number].exposure, exposure.nextCheck <= now else { continue }
            jobs[number].exposure?.nextCheck = now + Self.exposureInterval
            let blobs = jobs[number].portions.map(\.blob).filter {
                blobTable[$0].description != nil && !blobTable[$0].isComplete && !isOnPeer(blobTable[$0].key)
            }
            jobs[number].setExposed(Set(blobs))
        }
    }

    mutating func stop(_ id: UInt64) {
        if resting.remove(id) != nil { return }
        guard let number = jobs.firstIndex(where: { $0.id == id }) else { return }
        let job = jobs.remove(at: number)
        job.completion?(job.outcome)
    }

    func abandon() { for job in jobs { job.completion?(job.outcome) } }

    /// Whether no registry may be asked for a chunk, by this node or on its behalf.
    func isOnlyFromPeers(_ key: ChunkKey, _ scheduler: FetchScheduler) -> Bool {
        retained.contains(key) && scheduler.rank(of: key) == .background
    }

    /// Whether a range would take chunks from a registry or a store for retention alone.
    func forbids(_ plan: RangePlan, _ scheduler: FetchScheduler) -> Bool {
        guard !retained.isEmpty, plan.source.peer == nil, plan.rank == .background else { return false }
        return plan.chunks.lazy.map { ChunkKey(plan.blob, $0) }
            .allSatisfy { isOnlyFromPeers($0, scheduler) || !scheduler.isPending($0) }
    }

    mutating func restartAll(at time: Duration) {
        retained = []
        jobs += resting.removeAll { _ in true }
        for number in jobs.indices { jobs[number].restart(at: time) }
    }

    /// The number of jobs that a turn looks at.
    var activeCount: Int { jobs.count }

    /// Lets idle hydration jobs rest, and wakes those whose time has come.
    mutating func rotate(now: Duration) {
        var (hydrating, number): (Int, Int) = (0, 0)
        while number < jobs.count {
            if jobs[number].kind == .hydration {
                if jobs[number].outstanding.isEmpty, jobs[number].notBefore > now || hydrating >= Self.maxHydrating {
                    resting.add(jobs.remove(at: number))
                    continue
                }
                hydrating += 1
            }
            number += 1
        }
        while hydrating < Self.maxHydrating, let job: BulkJob = resting.removeFirst(dueAt: now) {
            jobs.append(job)
            hydrating += 1
        }
    }

    /// Restarts the hydration of a blob that has lost chunks.
    mutating func noteLoss(in blob: BlobID, now: Duration) {
        jobs += resting.removeAll { $0.covers(blob) }
        for number in jobs.indices where jobs[number].kind == .hydration && jobs[number].covers(blob) {
            jobs[number].restart(at: now + Self.hydrationPause)
        }
    }

    /// The earliest time at which a job may request chunks; nil when none has any left.
    var nextStart: Duration? {
        [jobs.lazy.filter { !$0.isAtEnd }.map(\.notBefore).min(), resting.nextStart].compactMap { $0 }.min()
    }

    /// The positions of the jobs that may request chunks, the most urgent first. Valid until a job starts or ends.
    func due(at now: Duration) -> [Int] {
        jobs.indices.lazy.filter { jobs[$0].notBefore <= now }.sorted {
            jobs[$0].kind.rawValue < jobs[$1].kind.rawValue
        }
    }

    mutating func endFinished(_ blobTable: FetchBlobTable, now: Duration) {
        for job in jobs where job.isAtEnd && job.outstanding.isEmpty {
            if job.kind != .hydration || job.isComplete(blobTable) {
                stop(job.id)
            } else if let number = jobs.firstIndex(where: { $0.id == job.id }) {
                // Some chunks could not be fetched. The job tries again later.
                jobs[number].restart(at: now + Self.hydrationPause)
            }
        }
    }

    /// The next batch of a job that is `due`, if any. A job gets one batch per turn, so that readers' misses never
    /// wait for a whole image.
    mutating func batch(
        of number: Int, _ blobTable: FetchBlobTable, _ scheduler: FetchScheduler, _ recordings: Recordings,
        now: Duration
    ) -> (keys: [ChunkKey], rank: FetchRank)? {
        let kind = jobs[number].kind
        // A recording must see everything that readers ask for, so nothing may be fetched before they do.
        if kind != .prefetch, jobs[number].portions.contains(where: { recordings.covers($0.blob) }) { return nil }
        guard !jobs[number].isAtEnd else { return nil }
        let blob: BlobID = jobs[number].portions[jobs[number].portion].blob
        let link: LinkEstimate = scheduler.estimate(for: blob)
        let window: Int = link.bulkChunks
        let room: Int = window - jobs[number].outstanding.count
        // Chunks are asked for in batches, so that ranges are long.
        let pending = kind == .lateStart ? scheduler.pendingRelayed : scheduler.pendingSpeculative
        guard room >= window / 2, pending + room <= scheduler.limits.otherChunks else { return nil }
        if kind == .retention, scheduler.urgentDemand > 0 || scheduler.pendingSpeculative > scheduler.pendingBackground
        {
            return nil
        }
        if kind == .retention, optionalWork.mustWait { return nil }
        var bytes = Int.max
        let isPaced = !jobs[number].isUrgent || !usesIdleDisk
        if kind == .hydration {
            guard hydrationAllowed?.contains(jobs[number].id) ?? true else {
                jobs[number].notBefore = now + .seconds(1)
                return nil
            }
            if isPaced, disk.isBehind(now: now) { return nil }
            if !jobs[number].isUrgent {
                guard now >= jobs[number].exposure?.othersNotBefore ?? .zero else { return nil }
                // A starting program needs the link, except while it waits for a distant source.
                if jobs[number].yieldsToStart(blobTable, now: now), !link.isFar || scheduler.urgentDemand == 0 {
                    return nil
                }
                if jobs[number].isOptional, optionalWork.mustWait { return nil }
                // Images are hydrated one after the other, rather than a little of each.
                guard scheduler.pendingBackground < window else { return nil }
            }
            // A distant link is idle while readers wait, unless their read-ahead fills it.
            let isReadingAhead: Bool =
                scheduler.pendingSpeculative > scheduler.pendingReplay + scheduler.pendingBackground
            let readers: Int = scheduler.pausesBackground(of: blob) || isReadingAhead ? scheduler.urgentDemand : 0
            let demand = readers + scheduler.pendingReplay
            bytes =
                isPaced
                ? pacer.allowance(pendingDemand: demand, now: now)
                : urgentPacer.allowance(pendingDemand: demand, now: now)
            let inFlight: Int = jobs[number].outstanding.reduce(0) {
                $0 + (blobTable[$1.blob].description?.layout.index[$1.chunk].size ?? 0)
            }
            let roundTrip: Int = link.isFar ? link.bandwidthDelayBytes : 0
            bytes = min(
                bytes, jobs[number].hydrationWindow.room(inFlight: inFlight, roundTripBytes: roundTrip, now: now))
            if isPaced, hydrationRate != nil {
                bytes = min(bytes, disk.room(inFlight: inFlight, roundTripBytes: roundTrip))
            }
            guard bytes > 0 else { return nil }
        }
        let next = jobs[number].next(blobTable, count: room, bytes: bytes, isPending: { scheduler.isPending($0) })
        guard !next.keys.isEmpty else { return nil }
        switch kind {
        case .hydration:
            if isPaced { pacer.take(next.bytes) }
            metrics.hydratedBytes.increment(by: UInt64(next.bytes))
        case .replay:
            metrics.traces.chunks.increment(by: UInt64(next.keys.count))
            jobs[number].outcome.asked += UInt64(next.keys.count)
        case .prefetch, .start, .lateStart: retained.subtract(next.keys)
        case .retention: retained.formUnion(next.keys)
        }
        jobs[number].outstanding.formUnion(next.keys)
        return (next.keys, kind.rank)
    }

    mutating func noteFinished(
        _ key: ChunkKey, _ resident: Bool, _ source: FetchSource?, _ blobTable: FetchBlobTable, now: Duration
    ) {
        retained.remove(key)
        for number in jobs.indices where jobs[number].outstanding.remove(key) != nil {
            if resident {
                count(key, from: source, for: number, blobTable, now)
            } else {
                jobs[number].outcome.failed += 1
                jobs[number].progress?(jobs[number].outcome)
            }
        }
    }

    /// Counts a chunk that arrived along with others for the prefetches of its blob.
    mutating func noteUnrequested(
        _ key: ChunkKey, from source: FetchSource?, _ blobTable: FetchBlobTable, now: Duration
    ) {
        for number in jobs.indices where jobs[number].kind == .prefetch && jobs[number].covers(key.blob) {
            count(key, from: source, for: number, blobTable, now)
        }
    }

    /// Adds a chunk that has come to the outcome of a job.
    private mutating func count(
        _ key: ChunkKey, from source: FetchSource?, for job: Int, _ blobTable: FetchBlobTable, _ now: Duration
    ) {
        guard let layout = blobTable[key.blob].description?.layout else { return }
        let size = UInt64(layout.index[key.chunk].size)
        jobs[job].outcome.filled += 1
        jobs[job].outcome.rawBytes += size
        jobs[job].hydrationWindow.noteDelivered(Int(size), now: now)
        let isPaced = !usesIdleDisk || jobs[job].exposure?.blobs.contains(key.blob) != true
        if jobs[job].kind == .hydration, isPaced, hydrationRate != nil {
            disk.noteWritten(Int(size), now: now)
            lastHydrated = key
        }
        switch source {
        case .registry: jobs[job].outcome.fetchedBytes += layout.storedShare(of: key.chunk)
        case .peer: jobs[job].outcome.fetchedBytes += size
        case .local, nil: break
        }
        jobs[job].progress?(jobs[job].outcome)
    }
}

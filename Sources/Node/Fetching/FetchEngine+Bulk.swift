import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import Telemetry

/// Background fetches, on which no reader is blocked: replay, hydration, prefetch and repair.
extension FetchEngine {
    func startBulk(_ request: FetchPipeline.BulkRequest) {
        let job = BulkJob(
            id: request.id, kind: request.kind,
            portions: request.portions.map { BulkJob.Portion(blob: book.id(of: $0.blob), chunks: $0.chunks) },
            notBefore: now + request.delay, progress: request.progress, completion: request.completion)
        noteTraced(job)
        jobs.append(job)
    }

    /// Notes the chunks of a trace, so that they start no read-ahead. The trace itself names the chunks that follow.
    private func noteTraced(_ job: BulkJob) {
        guard job.kind == .replay else { return }
        for portion in job.portions { if let chunks = portion.chunks { book[portion.blob].setTraced(chunks) } }
    }

    func hastenBulk(_ id: UInt64, to time: Duration) {
        guard let number = jobs.firstIndex(where: { $0.id == id }) else { return }
        jobs[number].notBefore = min(jobs[number].notBefore, time)
    }

    func stopBulk(_ id: UInt64) {
        guard let number = jobs.firstIndex(where: { $0.id == id }) else { return }
        let job = jobs.remove(at: number)
        job.completion?(job.outcome)
    }

    /// Lets every job ask for more chunks, the most urgent job first, and ends jobs that are done.
    func runBulk() {
        guard gate != nil, !jobs.isEmpty else { return }
        for number in jobs.indices.sorted(by: { jobs[$0].kind.rawValue < jobs[$1].kind.rawValue })
        where jobs[number].notBefore <= now {
            advance(number)
        }
        for job in jobs where job.isAtEnd && job.outstanding.isEmpty {
            if job.kind != .hydration || job.isComplete(book) {
                stopBulk(job.id)
            } else if let number = jobs.firstIndex(where: { $0.id == job.id }) {
                // Some chunks could not be fetched. The job tries again later.
                jobs[number].restart(at: now + Self.hydrationPause)
            }
        }
    }

    /// Asks for one batch of chunks. The next batch comes with the next turn, so that readers' misses never wait for a
    /// whole image.
    private func advance(_ number: Int) {
        let kind = jobs[number].kind
        // A recording must see everything that readers ask for, so nothing may be fetched before they do.
        if kind != .prefetch, jobs[number].portions.contains(where: { isRecorded($0.blob) }) { return }
        let room = BulkJob.window - jobs[number].outstanding.count
        // Chunks are asked for in batches, so that ranges are long.
        guard !jobs[number].isAtEnd, room >= BulkJob.window / 2,
            scheduler.pendingSpeculative + room <= parts.limits.otherChunks
        else { return }
        var bytes = Int.max
        if kind == .hydration {
            guard hydrationAllowed?.contains(jobs[number].id) ?? true else {
                return jobs[number].notBefore = now + .seconds(1)
            }
            // Images are hydrated one after the other, rather than a little of each.
            guard scheduler.pendingBackground < BulkJob.window else { return }
            bytes = pacer.allowance(pendingDemand: scheduler.urgentDemand + scheduler.pendingReplay, now: now)
            let inFlight: Int = jobs[number].outstanding.reduce(0) {
                $0 + (book[$1.blob].description?.layout.index[$1.chunk].size ?? 0)
            }
            bytes = min(bytes, jobs[number].hydrationWindow.room(inFlight: inFlight, now: now))
            guard bytes > 0 else { return }
        }
        let next = jobs[number].next(book, count: room, bytes: bytes, isPending: { scheduler.isPending($0) })
        guard !next.keys.isEmpty else { return }
        switch kind {
        case .hydration:
            pacer.take(next.bytes)
            parts.metrics.hydratedBytes.increment(by: UInt64(next.bytes))
        case .replay:
            parts.metrics.traces.chunks.increment(by: UInt64(next.keys.count))
            parts.metrics.traces.bytes.increment(by: UInt64(next.bytes))
            jobs[number].outcome.asked += UInt64(next.keys.count)
        case .prefetch: break
        }
        jobs[number].outstanding.formUnion(next.keys)
        perform(.want(next.keys, kind.rank, repair: false))
        flushLocates()
    }

    func noteBulkSettled(_ key: ChunkKey, _ resident: Bool, _ source: FetchSource?) {
        for number in jobs.indices where jobs[number].outstanding.remove(key) != nil {
            if resident {
                count(key, from: source, for: number)
            } else {
                jobs[number].outcome.failed += 1
                jobs[number].progress?(jobs[number].outcome)
            }
        }
    }

    /// Adds a chunk that has come to the outcome of a job.
    func count(_ key: ChunkKey, from source: FetchSource?, for job: Int) {
        guard let layout = book[key.blob].description?.layout else { return }
        let size = UInt64(layout.index[key.chunk].size)
        jobs[job].outcome.filled += 1
        jobs[job].outcome.rawBytes += size
        jobs[job].hydrationWindow.noteDelivered(Int(size), now: now)
        switch source {
        case .registry: jobs[job].outcome.fetchedBytes += layout.storedShare(of: key.chunk)
        case .peer: jobs[job].outcome.fetchedBytes += size
        case .local, nil: break
        }
        jobs[job].progress?(jobs[job].outcome)
    }

    // MARK: - For other nodes

    /// Fetches those of these chunks that are absent and not on their way.
    func relay(_ key: BlobKey, _ chunks: [Int], within asker: TraceContext?) {
        guard gate != nil, let id = book.existing(key), book[id].handle != nil, let description = book[id].description
        else { return }
        let count = description.layout.index.count
        let keys = chunks.filter { $0 >= 0 && $0 < count && !book[id].isResident($0) }.map { ChunkKey(id, $0) }
        if let asker { for key in keys { follow(key, within: asker) } }
        if !keys.isEmpty { perform(.want(keys, .relayed, repair: false)) }
    }

    // MARK: - Repair

    func repair(_ key: BlobKey, _ chunks: [Int], _ completion: @escaping @Sendable (Set<Int>) -> Void) {
        guard gate != nil, let id = book.existing(key), book[id].description != nil, !chunks.isEmpty else {
            return completion([])
        }
        repairs.append(Repair(blob: id, outstanding: Set(chunks), completion: completion))
        perform(.want(chunks.map { ChunkKey(id, $0) }, .background, repair: true))
        flushLocates()
    }

    func noteRepairSettled(_ key: ChunkKey, _ resident: Bool) {
        for number in repairs.indices.reversed() where repairs[number].blob == key.blob {
            guard repairs[number].outstanding.remove(key.chunk) != nil else { continue }
            if resident { repairs[number].repaired.insert(key.chunk) }
            guard repairs[number].outstanding.isEmpty else { continue }
            let done = repairs.remove(at: number)
            done.completion(done.repaired)
        }
    }
}

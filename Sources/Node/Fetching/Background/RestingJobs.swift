import ChunkCore

/// Jobs that wait, in the order in which they become due.
struct RestingJobs {
    private var jobs: [UInt64: BulkJob] = [:]
    private var order: [(time: Duration, id: UInt64)] = []

    var all: [BulkJob] { Array(jobs.values) }
    var nextStart: Duration? { order.first?.time }

    mutating func add(_ job: BulkJob) {
        jobs[job.id] = job
        order.insert((job.notBefore, job.id), at: position(of: job))
    }

    mutating func remove(_ id: UInt64) -> BulkJob? {
        guard let job: BulkJob = jobs.removeValue(forKey: id) else { return nil }
        order.remove(at: position(of: job))
        return job
    }

    mutating func removeFirst(dueAt now: Duration) -> BulkJob? {
        guard let (time, id) = order.first, time <= now else { return nil }
        return remove(id)
    }

    mutating func removeAll(where isTaken: (BulkJob) -> Bool) -> [BulkJob] {
        let taken: [BulkJob] = order.compactMap { jobs[$0.id] }.filter(isTaken)
        for job in taken { jobs[job.id] = nil }
        order.removeAll { [jobs] in jobs[$0.id] == nil }
        return taken
    }

    private func position(of job: BulkJob) -> Int {
        order.firstSortedIndex { ($0.time, $0.id) >= (job.notBefore, job.id) }
    }
}

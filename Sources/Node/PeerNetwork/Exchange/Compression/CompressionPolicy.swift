/// Decides which chunks a server compresses, from the request, the measured speed of its compressor and the work that
/// waits for it. A value without clock or I/O; one user at a time.
package struct CompressionPolicy: Sendable {
    package enum Effort: Sendable {
        /// zstd level 1: about 1.1 times the size of gzip.
        case fast
        /// zstd level 3: about the size of gzip, at 0.6 times the speed of `fast`.
        case thorough
        /// Against the chunk's bases, at a quarter of the speed of `fast`.
        case delta

        /// Raw bytes per CPU second, until they are measured.
        fileprivate var assumedSpeed: Double { self == .fast ? 300e6 : self == .thorough ? 180e6 : 80e6 }
    }

    /// A chunk that was admitted. It counts as waiting work until `finish`.
    package struct Job: Sendable {
        package let effort: Effort
        fileprivate let size: Int
        fileprivate let cost: Duration
    }

    /// The longest that one chunk is expected to wait for a thread, and that all chunks of a response may have waited.
    /// Both are well within the client's timeouts.
    package static let timeout: (chunk: Duration, response: Duration) = (.milliseconds(250), .seconds(3))
    /// A delta waits so many times longer, since the raw chunk has tens of times its size.
    private static let deltaTimeout: Int = 2
    /// The part of a chunk's time on the link that compression is expected to save.
    private static let saving: Double = 2.0 / 3
    /// Read-ahead keeps several requests open, so the link stays busy while one waits for as long as this many chunks
    /// take on it.
    private static let chunksAhead: Double = 4
    /// The smaller frames of `thorough` make up for its time on links that are this many times slower than it.
    private static let thoroughLead: Double = 8

    /// The number of chunks that are compressed at once: a quarter of the CPUs, from one to eight.
    package let threads: Int
    private var speeds: [Effort: Throughput] = [:]
    private var jobs: Int = 0
    private var backlog: Duration = .zero

    package init(processors: Int) { threads = min(max(processors / 4, 1), 8) }

    /// Raw bytes per CPU second.
    private func speed(_ effort: Effort) -> Double { speeds[effort]?.rate ?? effort.assumedSpeed }

    /// How hard to compress for a request; nil if it does not pay. A link counts as fast until it is measured.
    /// - Parameter isYielding: a pod on this node needs the CPUs more than a fast link within the zone needs fewer bytes.
    package func effort(for request: ChunkRequest, hasBase: Bool = false, isYielding: Bool = false) -> Effort? {
        guard let offer: CompressionOffer = request.compression else { return nil }
        if hasBase, offer.invitesDeltas(for: request.rank) { return .delta }
        let link: Double = offer.linkRate.map(Double.init) ?? .infinity
        if offer.isMetered || link * Self.thoroughLead < speed(.thorough) { return .thorough }
        return request.rank == .background && !isYielding || link < speed(.fast) * Self.saving ? .fast : nil
    }

    /// Admits a chunk of `size` bytes; nil if it should be sent raw. `waited` is the time that the earlier chunks of the
    /// response have waited for a thread.
    package mutating func admit(_ size: Int, of request: ChunkRequest, hasBase: Bool = false, waited: Duration) -> Job?
    {
        guard let effort: Effort = effort(for: request, hasBase: hasBase) else { return nil }
        let cost: Duration = .seconds(Double(size) / speed(effort))
        if jobs >= threads {
            let factor: Int = effort == .delta ? Self.deltaTimeout : 1
            let limit: Duration = min(Self.timeout.chunk * factor, Self.timeout.response * factor - waited)
            guard backlog / threads <= min(limit, worthwhileWait(size, request, cost: cost) ?? limit) else {
                return nil
            }
        }
        jobs += 1
        backlog += cost
        return Job(effort: effort, size: size, cost: cost)
    }

    /// The wait after which the raw chunk would have served a reader better; nil if time does not matter.
    private func worthwhileWait(_ size: Int, _ request: ChunkRequest, cost: Duration) -> Duration? {
        guard request.rank != .background, let offer: CompressionOffer = request.compression, !offer.isMetered,
            let link: Int = offer.linkRate
        else { return nil }
        let transfer: Duration = .seconds(Double(size) / Double(link))
        return request.rank == .demand ? transfer * Self.saving - cost : transfer * Self.chunksAhead
    }

    /// Ends a job. `cpuTime` is nil if it was not run.
    package mutating func finish(_ job: Job, cpuTime: Duration?) {
        jobs -= 1
        backlog -= job.cost
        if let cpuTime { speeds[job.effort, default: Throughput()].add(job.size, in: cpuTime) }
    }
}

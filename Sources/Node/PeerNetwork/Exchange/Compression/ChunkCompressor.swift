import Concurrency
import Glibc
import LinuxSystem
import NIOCore
import Synchronization
import Zstandard

/// Runs `CompressionPolicy` with threads that compress chunks for peers. Thread-safe.
package final class ChunkCompressor: Sendable {
    /// What became of a chunk.
    struct Outcome: Sendable {
        /// Nil if the chunk is to be sent raw.
        var frame: ByteBuffer?
        var isDelta: Bool = false
        /// The time that it waited for a thread.
        var waited: Duration = .zero
    }

    private final class Contexts: @unchecked Sendable {
        // @unchecked: it is either among the spare ones or used by one thread.
        let probe: RepeatProbe
        let fast: FrameCompressor
        let thorough: FrameCompressor

        init() throws(ZstandardError) {
            probe = try RepeatProbe()
            fast = try FrameCompressor(level: 1)
            thorough = try FrameCompressor(level: 3)
        }
    }

    /// Contexts that are kept between chunks, of up to 2 MiB each.
    private static let maxSpare: Int = 12

    private let policy: Mutex<CompressionPolicy>
    private let isYielding: @Sendable () -> Bool
    private let work: WorkQueue
    private let spare: Mutex<[Contexts]> = Mutex([])

    /// - Parameter isYielding: whether a pod on this node needs the CPUs. It is asked once for a request.
    package init(processors: Int = Processors.usable, isYielding: @escaping @Sendable () -> Bool = { false })
        throws(SystemError)
    {
        self.isYielding = isYielding
        let policy = CompressionPolicy(processors: processors)
        work = try WorkQueue("compress", threads: policy.threads)
        self.policy = Mutex(policy)
    }

    func pays(for request: ChunkRequest) -> Bool {
        let isYielding: Bool = request.rank == .background && isYielding()
        return policy.withLock { $0.effort(for: request, hasBase: request.deltas != nil, isYielding: isYielding) }
            != nil
    }

    /// Compresses a chunk if that pays, and calls `done` once, on any thread. Only a sample is examined on the caller's
    /// thread. The frame has `headroom` unused bytes before its reader index.
    func compress(
        _ chunk: ByteBuffer, base: DeltaBase?, of request: ChunkRequest, waited: Duration, headroom: Int,
        isWanted: @escaping @Sendable () -> Bool, done: @escaping @Sendable (Outcome) -> Void
    ) {
        // Data without repeats, such as an archive, may still repeat its base.
        let isDelta: Bool = policy.withLock { $0.effort(for: request, hasBase: base != nil) } == .delta
        guard isDelta || hasRepeats(chunk),
            let job = policy.withLock({ $0.admit(chunk.readableBytes, of: request, hasBase: isDelta, waited: waited) })
        else { return done(Outcome()) }
        let queued: ContinuousClock.Instant = .now
        work.post { [self] in
            var outcome = Outcome(isDelta: isDelta, waited: .now - queued)
            var cpuTime: Duration?
            if isWanted() {
                let begun: Duration = Self.threadTime
                outcome.frame = frame(of: chunk, base, job.effort, headroom: headroom)
                cpuTime = Self.threadTime - begun
            }
            policy.withLock { $0.finish(job, cpuTime: cpuTime) }
            done(outcome)
        }
    }

    private func hasRepeats(_ chunk: ByteBuffer) -> Bool {
        withContexts { contexts in chunk.withUnsafeReadableBytes { contexts.probe.findsRepeats(in: $0) } } == true
    }

    /// Nil unless the frame is shorter than the chunk.
    private func frame(
        of chunk: ByteBuffer, _ base: DeltaBase?, _ effort: CompressionPolicy.Effort, headroom: Int
    ) -> ByteBuffer? {
        let bound: Int = FrameCompressor.bound(rawSize: chunk.readableBytes)
        var frame: ByteBuffer = ByteBufferAllocator().buffer(capacity: headroom + bound)
        frame.moveWriterIndex(to: headroom)
        frame.moveReaderIndex(to: headroom)
        let size: Int = frame.writeWithUnsafeMutableBytes(minimumWritableBytes: bound) { output in
            chunk.withUnsafeReadableBytes { input in
                switch effort {
                case .fast: withContexts { try $0.fast.compress(input, into: output) } ?? 0
                case .thorough: withContexts { try $0.thorough.compress(input, into: output) } ?? 0
                case .delta: base?.withBytes { try? FrameCompressor.delta(input, from: $0, into: output) } ?? 0
                }
            }
        }
        return size > 0 && size < chunk.readableBytes ? frame : nil
    }

    /// Nil when memory is short. The chunk is then sent raw.
    private func withContexts<Value>(_ body: (Contexts) throws -> Value) -> Value? {
        guard let contexts: Contexts = spare.withLock({ $0.popLast() }) ?? (try? Contexts()) else { return nil }
        defer { spare.withLock { if $0.count < Self.maxSpare { $0.append(contexts) } } }
        return try? body(contexts)
    }

    /// The CPU time of the calling thread. Unlike the clock, it does not make a busy moment look like a slow CPU.
    private static var threadTime: Duration {
        var time = timespec()
        clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time)
        return .seconds(time.tv_sec) + .nanoseconds(time.tv_nsec)
    }
}

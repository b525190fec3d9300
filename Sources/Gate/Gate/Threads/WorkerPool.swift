import LinuxSystem

/// Runs jobs in the order of their arrival on a number of threads that follows the load. Threads beyond the permanent
/// ones start when jobs would have to wait, and end after a second without work. Buffers lose their pages then too.
/// With a limit of one thread, jobs run one after the other.
final class WorkerPool: Sendable {
    /// A job gets the private buffer of its thread, `bufferSize` bytes.
    typealias Job = @Sendable (UnsafeMutableRawBufferPointer) -> Void

    /// First in, first out, in constant amortized time.
    private struct Queue {
        private var arrived: [Job] = []
        /// Older jobs, the oldest last.
        private var leaving: [Job] = []

        var count: Int { arrived.count + leaving.count }

        mutating func append(_ job: @escaping Job) { arrived.append(job) }

        mutating func popFirst() -> Job? {
            if leaving.isEmpty {
                swap(&arrived, &leaving)
                leaving.reverse()
            }
            return leaving.popLast()
        }
    }

    private struct State {
        var urgent: Queue = Queue()
        var normal = Queue()
        var running: Int = 0
        var threads: Int = 0

        var waiting: Int { urgent.count + normal.count }

        mutating func take() -> Job? {
            guard let job: Job = urgent.popFirst() ?? normal.popFirst() else { return nil }
            running += 1
            return job
        }
    }

    private static let idleMilliseconds: Int = 1000

    private let name: String
    private let threads: ClosedRange<Int>
    private let capacity: Int
    let bufferSize: Int
    private let state: Monitor<State> = Monitor(State())

    /// - Parameters:
    ///   - threads: the number of permanent threads, and the limit. Without a permanent thread, a job may wait until
    ///     the next one is added if no thread can be started.
    ///   - capacity: limit of waiting jobs.
    init(_ name: String, threads: ClosedRange<Int>, capacity: Int, bufferSize: Int = 0) {
        (self.name, self.threads, self.capacity, self.bufferSize) = (name, threads, capacity, bufferSize)
        // They count from now on, so that a job that is added before `start` waits for them, within the limit.
        state.withLock { $0.threads = threads.lowerBound }
    }

    /// Starts the permanent threads.
    func start() throws(SystemError) {
        for number in 0..<threads.lowerBound { try startThread(number) }
    }

    /// The number of threads.
    var threadCount: Int { state.withLock { $0.threads } }

    /// Whether another job would have to wait for one to end.
    var isSaturated: Bool { state.withLock { $0.waiting + $0.running >= threads.upperBound } }

    /// The number of jobs that wait or run.
    var count: Int { state.withLock { $0.waiting + $0.running } }

    var hasRoom: Bool { state.withLock { $0.waiting < capacity } }

    /// Queues a job that needs no buffer; false when there is no room.
    func add(_ job: @escaping @Sendable () -> Void) -> Bool { add(isUrgent: false) { _ in job() } }

    /// Queues a job; false when there is no room. An urgent job precedes all others that wait.
    @discardableResult
    func add(isUrgent: Bool = false, _ job: @escaping Job) -> Bool {
        var newThread: Int?
        let isQueued: Bool = state.withLock { state in
            guard state.waiting < capacity else { return false }
            if isUrgent { state.urgent.append(job) } else { state.normal.append(job) }
            if state.waiting + state.running > state.threads, state.threads < threads.upperBound {
                newThread = state.threads
                state.threads += 1
            }
            return true
        }
        state.wakeOne()
        if let newThread {
            // The threads that exist do the job instead.
            do throws(SystemError) { try startThread(newThread) } catch {
                ToleratedErrors.note("cannot start a thread", error)
                state.withLock { $0.threads -= 1 }
            }
        }
        return isQueued
    }

    private func startThread(_ number: Int) throws(SystemError) {
        let buffer: PrivateBuffer = try PrivateBuffer(size: bufferSize)
        let isPermanent: Bool = number < threads.lowerBound
        try Thread.start("\(name)-\(number)") { [self] in
            while let job = next(isPermanent: isPermanent, buffer) {
                job(buffer.bytes)
                state.withLock { $0.running -= 1 }
            }
        }.detach()
    }

    /// Waits for a job; nil when the calling thread must end.
    private func next(isPermanent: Bool, _ buffer: PrivateBuffer) -> Job? {
        let end: Monotonic = Monotonic.now.adding(milliseconds: Self.idleMilliseconds)
        if let job: Job = state.wait(until: end, { $0.take() }) { return job }
        if isPermanent {
            buffer.releasePages()
            return state.wait(until: nil) { $0.take() }
        }
        // `add` counts on this thread until it has left, so the last look and the leaving are one step.
        return state.withLock { state in
            if let job: Job = state.take() { return job }
            state.threads -= 1
            return nil
        }
    }
}

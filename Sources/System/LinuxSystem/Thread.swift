import CLinux
import Glibc

/// A plain POSIX thread, for work that blocks. chunkgate has no cooperative pool, and chunkd must not block its own.
package struct Thread: Sendable {
    private final class Start: Sendable {
        let name: String
        let isInterruptible: Bool
        let body: @Sendable () -> Void
        init(name: String, isInterruptible: Bool, body: @escaping @Sendable () -> Void) {
            self.name = name
            self.isInterruptible = isInterruptible
            self.body = body
        }
    }

    // pthread_t is an integer on Linux; it names the thread for join.
    private let handle: pthread_t

    /// Starts `body` on a new thread. `name` is cut at 15 bytes (pthread_setname_np(3)). `isInterruptible` lets
    /// `interrupt` reach it.
    @discardableResult
    package static func start(
        _ name: String, stackSize: Int = 256 << 10, isInterruptible: Bool = false,
        _ body: @escaping @Sendable () -> Void
    ) throws(SystemError) -> Thread {
        var handle = pthread_t()
        var attributes = pthread_attr_t()
        pthread_attr_init(&attributes)
        defer { pthread_attr_destroy(&attributes) }
        pthread_attr_setstacksize(&attributes, stackSize)
        if isInterruptible { handleInterruption() }
        let start = Unmanaged.passRetained(Start(name: name, isInterruptible: isInterruptible, body: body))
        let code = pthread_create(&handle, &attributes, threadMain, start.toOpaque())
        if code != 0 {
            start.release()
            throw SystemError(code, "pthread_create", name)
        }
        return Thread(handle: handle)
    }

    /// Names the calling thread. The name of the first thread is that of the process.
    package static func nameCurrent(_ name: String) { _ = clinux_set_thread_name(name) }

    /// Runs `body` on a thread that has its own table of descriptors, and waits for it. The table has only the standard
    /// streams and `file`. If this process is killed meanwhile, all others are closed, whatever `body` waits for in the
    /// kernel. `body` must close what it opens, and nothing else.
    package static func aside<Value>(
        with file: File? = nil, _ body: @escaping @Sendable () throws(SystemError) -> Value
    ) throws(SystemError) -> Value where Value: Sendable {
        let outcome = Monitor<Result<Value, SystemError>?>(nil)
        let kept = UInt32(max(2, file?.descriptor ?? 2))
        try start("aside") {
            let found = Result { () throws(SystemError) -> Value in
                for (first, last) in [(kept + 1, UInt32.max), (3, kept - 1)] where first <= last {
                    try retrying("close_range") { clinux_unshare_and_close(first, last) }
                }
                return try body()
            }
            outcome.update { $0 = found }
        }.detach()
        guard let found = outcome.wait({ $0 }) else { throw SystemError(EINTR, "wait for a thread") }
        return try found.get()
    }

    /// Waits for the thread's end. Call once.
    package func join() { pthread_join(handle, nil) }

    /// Frees the thread's memory at its end, without `join`.
    package func detach() { pthread_detach(handle) }

    private static let interruption = SIGUSR1

    /// Ends a blocking system call of the thread with EINTR. Only for threads that were started as interruptible and
    /// are neither joined nor detached.
    package func interrupt() { pthread_kill(handle, Self.interruption) }

    private static func handleInterruption() {
        // SA_RESTART must be absent, so that the system call ends. signal(2) would set it.
        var action = sigaction()
        action.__sigaction_handler.sa_handler = { _ in }
        sigaction(interruption, &action, nil)
    }

    private static func unblockInterruption() {
        var set = sigset_t()
        sigemptyset(&set)
        sigaddset(&set, interruption)
        pthread_sigmask(SIG_UNBLOCK, &set, nil)
    }

    // A global @convention(c)-compatible function: a closure written in an isolated scope would trap on this thread.
    private static let threadMain: @convention(c) (UnsafeMutableRawPointer?) -> UnsafeMutableRawPointer? = { raw in
        guard let raw else { return nil }
        let start = Unmanaged<Start>.fromOpaque(raw).takeRetainedValue()
        _ = clinux_set_thread_name(String(start.name.prefix(15)))
        if start.isInterruptible { unblockInterruption() }
        start.body()
        return nil
    }
}

/// A value with a mutex and a condition variable: the shell around a state machine that threads wait for.
package final class Monitor<Value>: @unchecked Sendable {
    // @unchecked: `value` is touched only between lock and unlock of `mutex`.
    private var value: Value
    private let mutex: UnsafeMutablePointer<pthread_mutex_t>
    private let condition: UnsafeMutablePointer<pthread_cond_t>

    package init(_ value: sending Value) {
        self.value = value
        mutex = .allocate(capacity: 1)
        condition = .allocate(capacity: 1)
        pthread_mutex_init(mutex, nil)
        var attributes = pthread_condattr_t()
        pthread_condattr_init(&attributes)
        pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC)
        pthread_cond_init(condition, &attributes)
        pthread_condattr_destroy(&attributes)
    }

    deinit {
        pthread_cond_destroy(condition)
        pthread_mutex_destroy(mutex)
        condition.deallocate()
        mutex.deallocate()
    }

    /// Runs `body` with the value locked.
    package func withLock<Result>(_ body: (inout Value) -> Result) -> Result {
        pthread_mutex_lock(mutex)
        defer { pthread_mutex_unlock(mutex) }
        return body(&value)
    }

    /// Runs `body` with the value locked, then wakes all waiters.
    package func update<Result>(_ body: (inout Value) -> Result) -> Result {
        pthread_mutex_lock(mutex)
        defer {
            pthread_cond_broadcast(condition)
            pthread_mutex_unlock(mutex)
        }
        return body(&value)
    }

    /// Wakes one waiter, after a change in `withLock` that any one of them can handle.
    package func wakeOne() { pthread_cond_signal(condition) }

    /// Waits until `body` returns a value, and returns it; nil at `deadline` (monotonic; without one it waits without
    /// limit).
    package func wait<Result>(until deadline: Monotonic? = nil, _ body: (inout Value) -> Result?) -> Result? {
        pthread_mutex_lock(mutex)
        defer { pthread_mutex_unlock(mutex) }
        while true {
            if let result = body(&value) { return result }
            guard let deadline else {
                pthread_cond_wait(condition, mutex)
                continue
            }
            var time = timespec(
                tv_sec: Int(deadline.nanoseconds / 1_000_000_000), tv_nsec: Int(deadline.nanoseconds % 1_000_000_000))
            if pthread_cond_timedwait(condition, mutex, &time) == ETIMEDOUT { return body(&value) }
        }
    }
}

/// A point on CLOCK_MONOTONIC, in nanoseconds. Deadlines use it, so that they never follow the wall clock.
package struct Monotonic: Comparable, Sendable {
    package let nanoseconds: UInt64

    package init(nanoseconds: UInt64) { self.nanoseconds = nanoseconds }

    package static var now: Monotonic {
        var time = timespec()
        clock_gettime(CLOCK_MONOTONIC, &time)
        return Monotonic(nanoseconds: UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec))
    }

    package static func < (a: Monotonic, b: Monotonic) -> Bool { a.nanoseconds < b.nanoseconds }

    /// This point plus `milliseconds`.
    package func adding(milliseconds: Int) -> Monotonic {
        Monotonic(nanoseconds: nanoseconds + UInt64(milliseconds) * 1_000_000)
    }

    /// This point minus `milliseconds`; never before the clock's start.
    package func subtracting(milliseconds: Int) -> Monotonic {
        let amount = UInt64(milliseconds) * 1_000_000
        return Monotonic(nanoseconds: nanoseconds > amount ? nanoseconds - amount : 0)
    }

    /// Milliseconds from `earlier` to this; 0 when it is not earlier.
    package func milliseconds(since earlier: Monotonic) -> Int {
        earlier < self ? Int((nanoseconds - earlier.nanoseconds) / 1_000_000) : 0
    }
}

/// The wall clock. It jumps when it is set.
package enum WallClock {
    /// Nanoseconds since 1970.
    package static var nanoseconds: Int64 {
        var time = timespec()
        clock_gettime(CLOCK_REALTIME, &time)
        return Int64(time.tv_sec) * 1_000_000_000 + Int64(time.tv_nsec)
    }

    /// Seconds since 1970.
    package static var seconds: Double { Double(nanoseconds) * 1e-9 }
}

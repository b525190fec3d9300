/// Sends a growing file to the disk in small steps, one at a time, on a thread that the writer does not wait for. The
/// kernel would queue gigabytes at once, and every fsync(2) on that disk would wait behind them. Thread-safe.
///
/// It makes nothing durable. It does consume the file's write errors (docs/internals/kernel.md, law 19), so its user
/// must discard the file when a call throws.
package final class PacedWriteback: Sendable {
    package typealias Write = @Sendable (Range<UInt64>) throws(SystemError) -> Void

    private struct State {
        var waiting: [Range<UInt64>] = []
        var added: UInt64 = 0
        var isRunning: Bool = false
        var failure: SystemError?
    }

    /// About 30 ms of a cloud disk.
    private static let step: Int = 4 << 20

    private let threshold: UInt64
    private let write: Write
    private let state = Monitor(State())

    /// - Parameter threshold: a smaller file is left to the kernel.
    package init(threshold: UInt64, write: @escaping Write) {
        self.threshold = threshold
        self.write = write
    }

    package convenience init(_ file: File, threshold: UInt64) {
        self.init(threshold: threshold) { range throws(SystemError) in try file.writeBack(range) }
    }

    deinit { state.withLock { $0.waiting = [] } }

    /// Queues a range that was written. An error is that of an earlier range.
    package func add(_ range: Range<UInt64>) throws(SystemError) {
        if let failure = state.withLock({ $0.failure }) { throw failure }
        guard !range.isEmpty else { return }
        let needsThread: Bool = state.withLock { state in
            if let last = state.waiting.last, last.upperBound == range.lowerBound {
                state.waiting[state.waiting.count - 1] = last.lowerBound..<range.upperBound
            } else {
                state.waiting.append(range)
            }
            state.added += UInt64(range.count)
            return state.added >= threshold && !exchange(&state.isRunning, with: true)
        }
        guard needsThread else { return }
        do throws(SystemError) {
            try Thread.start("writeback") { [state, write] in Self.run(state, write) }.detach()
        } catch {
            // The next range tries again.
            state.update { $0.isRunning = false }
        }
    }

    /// Waits for the running step, and leaves the rest to the kernel. Throws if any step has failed.
    package func stop() throws(SystemError) {
        state.withLock { $0.waiting = [] }
        _ = state.wait { $0.isRunning ? nil : true }
        if let failure = state.withLock({ $0.failure }) { throw failure }
    }

    private static func run(_ state: Monitor<State>, _ write: Write) {
        while let range = state.update({ takeStep(&$0) }) {
            do throws(SystemError) { try write(range) } catch { state.withLock { $0.failure = error } }
        }
    }

    private static func takeStep(_ state: inout State) -> Range<UInt64>? {
        precondition(state.isRunning, "a step without a thread")
        guard state.failure == nil, let first = state.waiting.first else {
            state.isRunning = false
            return nil
        }
        if first.count > step { state.waiting[0] = first.dropFirst(step) } else { state.waiting.removeFirst() }
        return first.prefix(step)
    }
}

import Concurrency
import HTTPTransfer
import Synchronization

/// Compressed bytes between a transfer and the task that decompresses them.
package final class TransferBuffer: Sendable {
    /// Bytes that may wait.
    private static let limit = 1 << 20

    private struct State {
        var bytes: [UInt8] = []
        var total: UInt64 = 0
        var isPaused = false
        var isStopped = false
        var isOver = false
    }

    private let state = Mutex(State())
    private let changed = Signal()
    private let resume: SourceExchange.Resume

    package init(resume: @escaping SourceExchange.Resume) { self.resume = resume }

    /// Number of bytes that have come.
    package var total: UInt64 { state.withLock { $0.total } }

    package func add(_ piece: UnsafeRawBufferPointer) -> SinkDecision {
        let decision = state.withLock { state -> SinkDecision in
            if state.isStopped { return .stop }
            guard state.bytes.isEmpty || state.bytes.count + piece.count <= Self.limit else {
                state.isPaused = true
                return .pause
            }
            state.bytes.append(contentsOf: piece)
            state.total += UInt64(piece.count)
            return .continue
        }
        changed.wake()
        return decision
    }

    /// No more bytes come.
    package func end() {
        state.withLock { $0.isOver = true }
        changed.wake()
    }

    /// No more bytes are wanted.
    package func stop() {
        state.withLock { $0.isStopped = true }
        resume()
    }

    /// All bytes that wait, as soon as there are any; nil at the end, or when cancelled.
    package func next() async -> [UInt8]? {
        while !Task.isCancelled {
            let generation = changed.generation
            let (bytes, isPaused, isOver) = state.withLock { state in
                (exchange(&state.bytes, with: []), exchange(&state.isPaused, with: false), state.isOver)
            }
            if isPaused { resume() }
            if !bytes.isEmpty { return bytes }
            if isOver { return nil }
            await changed.wait(after: generation)
        }
        return nil
    }
}

import AgentTelemetry
import ChunkModel
import Concurrency
import Integrity
import LinuxSystem
import Synchronization

/// One blob on its way here. There is one flight per digest, for any number of requests. Thread-safe.
///
/// Bytes from the registry are passed on while they come: the client would have got the same there, and checks them
/// itself. The last byte is held back until the whole blob was verified. Bytes from a peer are passed on only after
/// that.
final class MirrorFlight: Sendable {
    /// The reason of a failure. The raw value is a metric label. Closed set.
    enum Failure: String, Error, Sendable, CaseIterable {
        case registry
        /// The registry refused the credentials.
        case denied
        case wrongBytes = "wrong_bytes"
        /// The file could not be written.
        case disk
        case stopping
    }

    private struct State {
        /// The file from which bytes are passed on.
        var file: File?
        var visible: UInt64 = 0
        var outcome: Result<BlobCache.Lease, Failure>?
    }

    let digest: Digest
    let size: UInt64
    /// The `HOST[:PORT]/REPOSITORY` that it is fetched for.
    let repository: String
    private let state = Mutex(State())
    private let signal = Signal()

    init(digest: Digest, size: UInt64, repository: String) {
        self.digest = digest
        self.size = size
        self.repository = repository
    }

    // MARK: - For the task that fetches it

    /// Sets the file for the registry's bytes.
    func begin(_ file: File) { state.withLock { $0.file = file } }

    /// Notes that the file is written up to `end`.
    func advance(to end: UInt64) {
        state.withLock { $0.visible = min(end, size - 1) }
        signal.wake()
    }

    /// Notes that the whole blob is here and verified.
    func finish(_ lease: BlobCache.Lease) {
        state.withLock { state in
            state.file = lease.file
            state.visible = size
            state.outcome = .success(lease)
        }
        signal.wake()
    }

    func fail(_ failure: Failure) {
        state.withLock { $0.outcome = .failure(failure) }
        signal.wake()
    }

    // MARK: - For tasks that wait

    /// The bytes that may be passed on from `offset`. Waits for the first of them. Throws when there will be none.
    func bytes(from offset: UInt64) async throws(Failure) -> (file: File, end: UInt64) {
        while true {
            let generation = signal.generation
            let (file, visible, outcome) = state.withLock { ($0.file, $0.visible, $0.outcome) }
            if let file, visible > offset { return (file, visible) }
            if case .failure(let failure) = outcome { throw failure }
            if Task.isCancelled { throw .stopping }
            await signal.wait(after: generation)
        }
    }

    /// The result. Waits at most `limit` for it; nil when there is none yet.
    func outcome(within limit: Duration) async -> Result<BlobCache.Lease, Failure>? {
        let end = ContinuousClock.now + limit
        while true {
            let generation = signal.generation
            if let outcome = state.withLock({ $0.outcome }) { return outcome }
            let left = end - .now
            guard left > .zero, !Task.isCancelled else { return nil }
            await signal.wait(after: generation, atMost: left)
        }
    }
}

/// Writes a blob from the registry to its file, hashes it, and informs the flight.
final class MirrorSink: @unchecked Sendable {
    // @unchecked: pieces come one after the other, and `finish` comes after the last.
    private let file: File
    private let flight: MirrorFlight
    private var hash = SHA256()
    private var end: UInt64 = 0
    /// The error when the file could not be written.
    private(set) var failure: SystemError?

    init(_ file: File, _ flight: MirrorFlight) {
        self.file = file
        self.flight = flight
    }

    /// Takes a piece. This runs on the mirror's own transfer thread, so that a slow disk holds up no other transfers.
    func take(_ piece: UnsafeRawBufferPointer) -> Bool {
        do throws(SystemError) { try file.writeAll(piece, at: end) } catch {
            failure = error
            return false
        }
        hash.update(piece)
        end += UInt64(piece.count)
        flight.advance(to: end)
        return true
    }

    func finish() -> (digest: Digest, bytes: UInt64) { (hash.finalize(), end) }
}

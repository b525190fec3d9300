import Concurrency
import HTTPTransfer
import LinuxSystem
import Synchronization

/// A temporary copy of a blob that a registry sent whole in answer to a range request, or of the bytes from `start` on.
/// Ranges are read from it while it is still being downloaded. Its bytes are **not** verified. Thread-safe.
final class BlobSpool: Sendable {
    private struct State {
        var written: UInt64 = 0
        /// Set when the download has ended before the end of the blob.
        var failure: RegistryError?
        var served: RangeSet<UInt64> = RangeSet()
        var readers: Int = 0
        var lastUse: ContinuousClock.Instant = .now
        /// Whether new readers no longer find it.
        var isRetired: Bool = false
        /// Whether a waiting reader has depended on it.
        var wasRequired: Bool = false
    }

    /// Bytes that a reader gets at a time, as from libcurl.
    private static let pieceSize: UInt64 = UInt64(TransferRequest.BufferSize.blob.rawValue)
    /// Time for which an unused copy is kept: once all of it has been read, and otherwise.
    private static let (spentLifetime, idleLifetime): (Duration, Duration) = (.seconds(30), .seconds(900))
    /// Time for which a required copy may stay below `quota.minFree` without being read.
    private static let requiredLifetime: Duration = .seconds(120)

    let size: UInt64
    /// Whether it was requested past mirrors and caches.
    let bypassedCaches: Bool
    private let file: File
    private let reservation: SpaceBudget.Reservation?
    private let state: Mutex<State> = Mutex(State())
    private let changed: Signal = Signal()

    init(
        _ file: File, from start: UInt64 = 0, size: UInt64, bypassedCaches: Bool,
        reservation: SpaceBudget.Reservation? = nil
    ) {
        self.reservation = reservation
        self.file = file
        self.size = size
        self.bypassedCaches = bypassedCaches
        state.withLock { $0.written = start }
    }

    var failure: RegistryError? { state.withLock { $0.failure } }

    /// The time of the last use; nil while it is being read or downloaded.
    var idleSince: ContinuousClock.Instant? {
        state.withLock { $0.readers == 0 && ($0.written == size || $0.failure != nil) ? $0.lastUse : nil }
    }

    func isExpired(now: ContinuousClock.Instant) -> Bool {
        guard let idleSince else { return false }
        return now - idleSince >= (hasServed(0..<size) ? Self.spentLifetime : Self.idleLifetime)
    }

    func noteRequired() { state.withLock { $0.wasRequired = true } }

    func isRequired(now: ContinuousClock.Instant) -> Bool {
        state.withLock { $0.wasRequired && now - $0.lastUse < Self.requiredLifetime }
    }

    func hasServed(_ range: Range<UInt64>) -> Bool { state.withLock { RangeSet(range).isSubset(of: $0.served) } }

    /// Ends the download as soon as it has no readers.
    func retire() { state.withLock { $0.isRetired = true } }

    // MARK: Writing

    /// Appends the next bytes, on the transfer thread; they go to the page cache. False when no more are wanted.
    func append(_ piece: UnsafeRawBufferPointer) -> Bool {
        guard let offset = state.withLock({ $0.isRetired && $0.readers == 0 ? nil : $0.written }) else { return false }
        do throws(SystemError) { try file.writeAll(piece, at: offset) } catch {
            end(RegistryError(.localFile, "the temporary copy of a blob cannot be written: \(error)"))
            return false
        }
        reservation?.release(UInt64(piece.count))
        state.withLock { state in
            state.written += UInt64(piece.count)
            state.lastUse = .now
        }
        changed.wake()
        return true
    }

    /// Ends the download. `error` counts only if bytes are missing.
    func end(_ error: RegistryError?) {
        reservation?.release()
        state.withLock { state in
            guard state.written < size, state.failure == nil else { return }
            let reason: String = error.map { ": " + $0.message } ?? ""
            // The error is never that of the request: its cancellation is not the readers' own.
            state.failure = RegistryError(
                error?.code == .localFile ? .localFile : .unreachable,
                "the download of a whole blob ended at byte \(state.written) of \(size)\(reason)")
        }
        changed.wake()
    }

    // MARK: Reading

    /// Gives the rest of a range to its sink, and waits for bytes that have not arrived yet.
    func read(_ progress: RangeProgress, control: TransferControl?) async throws(RegistryError) {
        let wanted: Range<UInt64> = progress.rest
        state.withLock { $0.readers += 1 }
        defer {
            let served: Range<UInt64> = wanted.lowerBound..<progress.position
            state.withLock { state in
                state.readers -= 1
                state.lastUse = .now
                state.served.insert(contentsOf: served)
            }
        }
        try await progress.copy(control: control, from: piece(of:))
    }

    /// The first bytes of a range, at least one.
    private func piece(of range: Range<UInt64>) async throws(RegistryError) -> [UInt8] {
        await changed.wait { state.withLock { $0.written > range.lowerBound || $0.failure != nil } }
        let (written, failure) = state.withLock { ($0.written, $0.failure) }
        guard !Task.isCancelled else { throw .cancellation }
        guard written > range.lowerBound else { throw failure ?? .cancellation }
        let count: Int = Int(min(min(written, range.upperBound) - range.lowerBound, Self.pieceSize))
        let bytes: [UInt8]? = await onOwnThread { [file] in
            tolerating("cannot read a temporary copy") { try file.bytes(at: range.lowerBound, count: count) }
        }
        guard let bytes, bytes.count == count else {
            let error: RegistryError = RegistryError(.localFile, "the temporary copy of a blob cannot be read")
            state.withLock { $0.failure = error }
            throw error
        }
        return bytes
    }
}

extension RegistryError {
    package static var cancellation: RegistryError { RegistryError(.cancelled, "cancelled", transfer: .cancelled) }
}

import ChunkModel
import Concurrency
import Images
import Integrity
import Mirror
import NIOCore
import RegistryClient
import Synchronization

/// A large file, or a range of it, for a client that gives up after ten seconds of silence.
///
/// The last bytes that have arrived are held back. While nothing arrives, they are sent one by one, which keeps the
/// client waiting. At the end of a whole file they are sent only if all bytes match its digest.
final class FileBody: MirrorBody {
    private struct State: ~Copyable {
        var rest: Range<UInt64>
        var held: [UInt8] = []
        var hasher = SHA256()
        var isBegunByHub: Bool = false
        var hasSent: Bool = false
    }

    private static let sliceBytes: UInt64 = 512 << 10
    /// A smaller file arrives in one piece, so nothing is gained by sending it before the gate has verified it.
    private static let leastStreamed: UInt64 = 4 << 20
    /// One byte in each pause lasts longer than a download waits for its origin.
    private static let (heldBytes, pause): (Int, Duration) = (1024, .seconds(3))

    private let delivery: FileDelivery
    /// Nil for a range, which gets only bytes that the gate has verified.
    private let digest: Digest?
    private let onFailure: @Sendable (any Error) -> Void
    private let state: Mutex<State>

    /// Waits for the first bytes, so that an early failure can have a status.
    /// - Parameter beginning: reads them from the Hub, for a file whose download is slow to start.
    init(
        _ delivery: FileDelivery, range: Range<UInt64>, digest: Digest?,
        beginning: (Range<UInt64>) async -> [UInt8]?, onFailure: @escaping @Sendable (any Error) -> Void
    ) async throws {
        (self.delivery, self.digest, self.onFailure) = (delivery, digest, onFailure)
        state = Mutex(State(rest: range))
        if try await readMore() { return }
        if digest != nil, let bytes: [UInt8] = await beginning(range.clamped(to: 0..<UInt64(Self.heldBytes))) {
            state.withLock { $0.isBegunByHub = true }
            try take(bytes)
            return
        }
        while try await !readMore() {}
    }

    /// False if nothing has arrived within a pause.
    private func readMore() async throws -> Bool {
        let rest: Range<UInt64> = state.withLock { $0.rest }
        let slice: Range<UInt64> = rest.lowerBound..<min(rest.upperBound, rest.lowerBound + Self.sliceBytes)
        let isStreamed: Bool = digest != nil && rest.upperBound > Self.leastStreamed
        guard let bytes: [UInt8] = try await delivery.read(slice, unverified: isStreamed, within: Self.pause) else {
            return false
        }
        try take(bytes)
        return true
    }

    private func take(_ bytes: [UInt8]) throws {
        let isWrong: Bool = state.withLock { state in
            state.rest = state.rest.lowerBound + UInt64(bytes.count)..<state.rest.upperBound
            state.held += bytes
            guard let digest else { return false }
            bytes.withUnsafeBytes { state.hasher.update($0) }
            return state.rest.isEmpty && state.hasher.finalize() != digest
        }
        guard isWrong else { return }
        throw state.withLock { $0.isBegunByHub }
            ? RegistryError(.digestMismatch, "the download had corrupt data") : delivery.mismatch()
    }

    func next() async -> ByteBuffer? {
        // The response's head leaves with its first byte.
        var isStalled: Bool = state.withLock { !$0.hasSent }
        while true {
            let ready: ByteBuffer? = state.withLock { state in
                let spare: Int = state.held.count - (state.rest.isEmpty ? 0 : Self.heldBytes)
                let count: Int = isStalled ? min(1, state.held.count) : spare
                guard count > 0 else { return nil }
                state.hasSent = true
                defer { state.held.removeFirst(count) }
                return ByteBuffer(bytes: state.held.prefix(count))
            }
            if let ready { return ready }
            do { isStalled = try await !readMore() } catch {
                if !Task.isCancelled { onFailure(error) }
                return nil
            }
        }
    }
}

/// A response in memory, which counts against an allowance until its client has taken it or left.
final class MemoryBody: MirrorBody {
    private let bytes: [UInt8]
    private let allowance: SharedAllowance
    private let sent: Mutex<Int> = Mutex(0)

    /// Nil if the allowance is used up.
    init?(_ bytes: [UInt8], _ allowance: SharedAllowance) {
        let share: Int = allowance.resize(0, to: bytes.count)
        guard share == bytes.count else {
            _ = allowance.resize(share, to: 0)
            return nil
        }
        (self.bytes, self.allowance) = (bytes, allowance)
    }

    deinit { _ = allowance.resize(bytes.count, to: 0) }

    func next() async -> ByteBuffer? {
        sent.withLock { sent in
            let slice: ArraySlice<UInt8> = bytes[sent...].prefix(256 << 10)
            sent += slice.count
            return ByteBuffer(bytes: slice)
        }
    }
}

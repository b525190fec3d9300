import Concurrency
import HTTPServing
import NIOCore
import RegistryClient
import Synchronization

/// A file, or a range of it, for a client that gives up after ten seconds of silence.
///
/// The last bytes that have arrived are held back. While nothing arrives, they are sent one by one, which keeps the
/// client waiting. The very last one is sent only when all bytes are known to be right.
final class FileBody: StreamedBody {
    private struct State {
        var held: [UInt8] = []
        var isConfirmed: Bool = false
        var hasSent: Bool = false
    }

    private static let heldBytes: Int = 1024
    private static let pause: Duration = .seconds(3)
    /// With a pause, this is less than the client's timeout.
    private static let originTimeout: Duration = .seconds(5)

    private let delivery: any Delivery
    private let onFailure: @Sendable (any Error) -> Void
    private let state: Mutex<State>

    /// Waits for the first bytes, so that an early failure can have a status.
    /// - Parameter first: those that have been read already.
    init(_ delivery: any Delivery, first: [UInt8] = [], onFailure: @escaping @Sendable (any Error) -> Void) async throws
    {
        self.delivery = delivery
        self.onFailure = onFailure
        state = Mutex(State(held: first))
        while state.withLock({ $0.held.isEmpty }) { _ = try await advance() }
    }

    /// False if the download has brought nothing within a pause.
    private func advance() async throws -> Bool {
        if delivery.isAtEnd {
            let isConfirmed: Bool = try await delivery.confirm(within: Self.pause)
            state.withLock { $0.isConfirmed = isConfirmed }
            return isConfirmed
        }
        if let bytes: [UInt8] = try await delivery.read(within: Self.pause) {
            state.withLock { $0.held += bytes }
            return true
        }
        if state.withLock({ $0.held.isEmpty }),
            let bytes: [UInt8] = await delivery.readFromOrigin(atMost: Self.heldBytes, within: Self.originTimeout)
        {
            state.withLock { $0.held = bytes }
        }
        return false
    }

    func next() async -> ByteBuffer? {
        // The response's head leaves with its first byte.
        var isStalled: Bool = state.withLock { !$0.hasSent }
        while true {
            let ready: ByteBuffer? = state.withLock { state in
                var count: Int = state.held.count - (state.isConfirmed ? 0 : Self.heldBytes)
                if isStalled, state.held.count > (delivery.isAtEnd ? 1 : 0) { count = max(1, count) }
                guard count > 0 else { return nil }
                state.hasSent = true
                defer { state.held.removeFirst(count) }
                return ByteBuffer(bytes: state.held.prefix(count))
            }
            if let ready { return ready }
            do { isStalled = try await !advance() } catch {
                if !Task.isCancelled { onFailure(error) }
                return nil
            }
        }
    }
}

/// A range that is passed on as it arrives from the origin. It counts against an allowance, since a slow client leaves
/// a whole window of it in memory.
final class HubRangeBody: StreamedBody {
    /// The bytes of one request to the origin. The next is made when the client has taken them.
    static let windowBytes: Int = 8 << 20

    private final class Inbox: Sendable {
        let state: Mutex<(bytes: [UInt8], failure: (any Error)?)> = Mutex(([], nil))
        let news = Signal()
        let taken = Signal()
    }

    private let inbox = Inbox()
    private let task: Task<Void, Never>
    private let share: FairAllowance.Share

    init(
        _ range: Range<UInt64>, of grant: HubGrant, _ relay: HubRelay, _ share: FairAllowance.Share,
        onFailure: @escaping @Sendable (any Error) -> Void
    ) {
        self.share = share
        task = Task { [inbox] in
            do {
                for start in stride(from: range.lowerBound, to: range.upperBound, by: Self.windowBytes) {
                    await inbox.taken.wait { inbox.state.withLock { $0.bytes.isEmpty } }
                    try Task.checkCancellation()
                    let end: UInt64 = min(range.upperBound, start + UInt64(Self.windowBytes))
                    try await relay.stream(start..<end, of: grant) { piece in
                        inbox.state.withLock { $0.bytes.append(contentsOf: piece) }
                        inbox.news.wake()
                    }
                }
            } catch {
                if !Task.isCancelled { onFailure(error) }
                inbox.state.withLock { $0.failure = error }
                inbox.news.wake()
            }
        }
    }

    deinit { task.cancel() }

    /// Returns when there are bytes to send.
    func awaitBytes() async throws {
        await inbox.news.wait { inbox.state.withLock { !$0.bytes.isEmpty || $0.failure != nil } }
        try Task.checkCancellation()
        if let failure = inbox.state.withLock({ $0.bytes.isEmpty ? $0.failure : nil }) { throw failure }
    }

    func next() async -> ByteBuffer? {
        // `onFailure` has reported the error.
        guard (try? await awaitBytes()) != nil else { return nil }
        defer { inbox.taken.wake() }
        return inbox.state.withLock { state in
            defer { state.bytes = [] }
            return ByteBuffer(bytes: state.bytes)
        }
    }
}

/// A response in memory, which counts against an allowance until its client has taken it or left.
final class MemoryBody: StreamedBody {
    private let bytes: [UInt8]
    private let share: FairAllowance.Share
    private let sent: Mutex<Int> = Mutex(0)

    init(_ bytes: [UInt8], _ share: FairAllowance.Share) {
        self.bytes = bytes
        self.share = share
    }

    func next() async -> ByteBuffer? {
        sent.withLock { sent in
            let slice: ArraySlice<UInt8> = bytes[sent...].prefix(256 << 10)
            sent += slice.count
            return ByteBuffer(bytes: slice)
        }
    }
}

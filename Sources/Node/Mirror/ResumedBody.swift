import HTTPServing
import NIOCore
import Synchronization

/// A blob's range that continues from the registry where the mirror's own bytes end early. Podman and skopeo would fail.
final class ResumedBody: StreamedBody {
    private struct State {
        var body: any StreamedBody
        var left: Range<UInt64>
        var isResumed = false
    }

    private let state: Mutex<State>
    private let isCurrent: @Sendable () -> Bool
    private let rest: @Sendable (Range<UInt64>) -> (any StreamedBody)?

    /// - Parameter isCurrent: false once the blob is evicted. A slow client must not keep its file on the disk.
    init(
        _ body: any StreamedBody, range: Range<UInt64>, isCurrent: @escaping @Sendable () -> Bool,
        rest: @escaping @Sendable (Range<UInt64>) -> (any StreamedBody)?
    ) {
        state = Mutex(State(body: body, left: range))
        self.isCurrent = isCurrent
        self.rest = rest
    }

    func next() async -> ByteBuffer? {
        let now = state.withLock { $0 }
        guard !now.left.isEmpty else { return nil }
        if now.isResumed || isCurrent(), let bytes = await now.body.next() {
            state.withLock { $0.left = $0.left.dropFirst(bytes.readableBytes) }
            return bytes
        }
        guard !now.isResumed, !Task.isCancelled, let body = rest(now.left) else { return nil }
        state.withLock { $0 = State(body: body, left: now.left, isResumed: true) }
        return await next()
    }
}

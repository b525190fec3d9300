import HTTPTransfer
import Synchronization

/// Takes the chunks that a peer sends as zstd frames. Raw ones go to the request's usual sink.
package struct FrameSink: Sendable {
    package typealias Take = @Sendable (UnsafeRawBufferPointer, _ frameSize: Int) -> SinkDecision

    /// The sizes of the requested chunks.
    let sizes: [Int]
    /// Gets the next bytes of one frame, which is shorter than its chunk. It is **not** decoded.
    let take: Take
    /// The same for a delta; nil if none was offered.
    let takeDelta: Take?

    package init(sizes: [Int], takeDelta: Take? = nil, take: @escaping Take) {
        self.sizes = sizes
        self.takeDelta = takeDelta
        self.take = take
    }
}

/// The `LinkGauge` of one peer, with a lock and a clock. Thread-safe.
final class PeerLink: Sendable {
    private let gauge = Mutex(LinkGauge())
    private let start = ContinuousClock.now

    var rate: Int? { gauge.withLock { $0.rate } }

    func note(_ bytes: Int, wasFlowing: Bool, isFlowing: Bool) {
        gauge.withLock { $0.note(bytes, wasFlowing: wasFlowing, isFlowing: isFlowing, now: .now - start) }
    }
}

/// Receives one response with chunks or a part, plain or encoded. Thread-safe.
final class ChunkResponse: Sendable {
    typealias Sink = @Sendable (UnsafeRawBufferPointer) -> SinkDecision

    private struct State {
        /// Set for an encoded response.
        var reader: RecordReader?
        var isAccepted: Bool = false
        var isMalformed: Bool = false
        var isFlowing: Bool = false
    }

    private let limit: UInt64
    private let sink: Sink
    private let frames: FrameSink?
    private let link: PeerLink?
    private let state = Mutex(State())

    /// Without `frames`, an encoded response is not accepted.
    init(limit: UInt64, link: PeerLink?, frames: FrameSink?, sink: @escaping Sink) {
        self.limit = limit
        self.link = link
        self.frames = frames
        self.sink = sink
    }

    /// Whether the head announced a body that fits the request.
    var isAccepted: Bool { state.withLock { $0.isAccepted } }

    func begin(_ head: ResponseHead) -> HeadDecision {
        guard head.status == 200 else { return .stop }
        if let encoding: String = head.first(PeerProtocol.encodingField) {
            guard encoding == PeerProtocol.recordsEncoding, let frames else { return .stop }
            let reader = RecordReader(sizes: frames.sizes, takesDeltas: frames.takeDelta != nil)
            state.withLock { ($0.reader, $0.isAccepted) = (reader, true) }
            return .deliver(limit: limit + UInt64(frames.sizes.count * ChunkRecord.headerBytes))
        }
        // Without a length, a body that was cut off would look complete.
        guard let length = head.contentLength, length > 0, length <= limit else { return .stop }
        state.withLock { $0.isAccepted = true }
        return .deliver(limit: length)
    }

    func take(_ piece: UnsafeRawBufferPointer) -> SinkDecision {
        state.withLock { state in
            let decision: SinkDecision
            do throws(RecordReader.Malformed) {
                decision = try state.reader?.read(piece, take) ?? sink(piece)
            } catch {
                state.isMalformed = true
                decision = .stop
            }
            let isFlowing: Bool = decision == .continue && state.reader?.isWithinRecord != false
            link?.note(decision == .pause ? 0 : piece.count, wasFlowing: state.isFlowing, isFlowing: isFlowing)
            state.isFlowing = isFlowing
            return decision
        }
    }

    private func take(_ payload: UnsafeRawBufferPointer, of record: ChunkRecord) -> SinkDecision {
        switch record.encoding {
        case .raw: sink(payload)
        case .zstd: frames?.take(payload, record.length) ?? .stop
        case .delta: frames?.takeDelta?(payload, record.length) ?? .stop
        }
    }

    /// Call it when the exchange has ended, well or not.
    func end() {
        let wasFlowing: Bool = state.withLock { exchange(&$0.isFlowing, with: false) }
        if wasFlowing { link?.note(0, wasFlowing: true, isFlowing: false) }
    }

    /// The size of the chunks that an accepted response has delivered; nil if its records are malformed.
    func rawBytes(of result: TransferResult) -> UInt64? {
        state.withLock { state in
            guard let reader: RecordReader = state.reader else { return result.bytesReceived }
            let isWhole: Bool = reader.rawBytes > 0 && !reader.isWithinRecord
            return !state.isMalformed && (isWhole || result.isStopped) ? reader.rawBytes : nil
        }
    }
}

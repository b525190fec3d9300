import ChunkCore
import FetchScheduling
import Glibc
import HTTPTransfer
import LinuxSystem
import Synchronization

/// Takes the bytes of one range as they come, and sends each chunk to the gate the moment it is complete.
///
/// `take` is called on the transfer thread, one piece after the other. It never blocks and keeps no piece. While there
/// is no slot for the next chunk the transfer is paused, and the rest of the range waits on the wire.
final class RangeFetch: Sendable {
    /// The dependencies of a range.
    struct Dependencies: Sendable {
        let arena: Arena
        let slots: Slots
        let gate: GateConnection
        /// The blob's handle on that connection.
        let handle: UInt32
        let layout: BlobLayout
        let decoders: DecodePool
        let resume: SourceExchange.Resume
        let results: FetchEventQueue
    }

    let plan: RangePlan
    private let dependencies: Dependencies
    /// Whether the source sends the frames of the blob's seek table. Peers make their own.
    private let hasStoredFrames: Bool
    private let state: Mutex<State>
    /// The arrival of the first byte in `Monotonic` nanoseconds, or 0, and the bytes since. They are apart from `state`,
    /// so that the engine does not wait for a copy in order to read them. A peer's frame counts with its raw size.
    private let firstByte: Atomic<UInt64> = Atomic(0)
    private let received: Atomic<UInt64> = Atomic(0)
    /// The bytes that were taken. A peer's frame counts with its compressed size, and a delta like a typical frame, or
    /// its sender would seem slow.
    private let sent: Atomic<Int> = Atomic(0)
    /// `RangeSample.lag` in nanoseconds.
    private let lag: Atomic<UInt64> = Atomic(0)
    /// Bytes on the wire per byte taken. An archive arrives here decompressed.
    private let wireRatio: Double
    /// The start, in the scheduler's time and on the clock.
    private let begun: (time: Duration, clock: Monotonic)

    private struct State {
        var rank: FetchRank
        /// Number of chunks handed on, from the first of the plan.
        var delivered = 0
        /// The current chunk's slot; nil before its first byte.
        var slot: UInt32?
        /// Stored bytes of the current chunk that have come.
        var filled = 0
        /// The current chunk, if it is compressed.
        var frame: FrameBuffer?
        /// Bytes that were taken from a piece which was then refused. They will be offered again from its start.
        var taken = 0
        /// Number of frames being decoded.
        var decoding = 0
        /// Set when no more bytes come, and called when the last frame is decoded.
        var onDone: (@Sendable (_ delivered: Int, _ bytes: UInt64) -> Void)?
    }

    init(plan: RangePlan, _ dependencies: Dependencies, now: Duration) {
        begun = (now, Monotonic.now)
        self.plan = plan
        self.dependencies = dependencies
        state = Mutex(State(rank: plan.rank))
        let rawBytes: Int = max(1, dependencies.layout.rawRange(of: plan.chunks).count)
        hasStoredFrames = dependencies.layout.hasFrames && plan.source.peer == nil
        wireRatio = hasStoredFrames ? 1 : min(1, Double(plan.stored.count) / Double(rawBytes))
    }

    /// The range's progress; nil before its first byte.
    var sample: RangeSample? {
        let first: UInt64 = firstByte.load(ordering: .relaxed)
        guard first > 0 else { return nil }
        return RangeSample(
            id: plan.id, firstByte: begun.time + .nanoseconds(first - begun.clock.nanoseconds),
            bytes: Int(Double(received.load(ordering: .relaxed)) * wireRatio),
            wireBytes: plan.source.peer == nil ? nil : sent.load(ordering: .relaxed),
            lag: .nanoseconds(lag.load(ordering: .relaxed)))
    }

    /// Notes that the request's task has got a CPU.
    func noteRunning(at time: Monotonic) { lag.store(time.nanoseconds - begun.clock.nanoseconds, ordering: .relaxed) }

    /// Raises the rank, since a reader waits for the range now.
    func hasten() {
        state.withLock { $0.rank = .demand }
        dependencies.slots.wake(range: plan.id)
    }

    /// Takes the next bytes of the range: see `SourceExchange.FramedSink`.
    func take(_ piece: UnsafeRawBufferPointer, of peerFrame: PeerFrame?) -> SinkDecision {
        if firstByte.load(ordering: .relaxed) == 0 { firstByte.store(Monotonic.now.nanoseconds, ordering: .relaxed) }
        return state.withLock { state in
            let again = min(state.taken, piece.count)
            state.taken -= again
            var rest = piece.dropFirst(again)
            while !rest.isEmpty, state.delivered < plan.chunks.count {
                let chunk = plan.chunks.lowerBound + state.delivered
                let rawSize: Int = dependencies.layout.index[chunk].size
                let frameSize: Int? =
                    hasStoredFrames ? dependencies.layout.storedRange(of: chunk..<chunk + 1).count : peerFrame?.size
                let size: Int = frameSize ?? rawSize
                guard let slot = slot(rawSize, frameSize, &state) else {
                    // The bytes taken from this piece stay taken. libcurl offers all of it again.
                    state.taken += piece.count - rest.count
                    return .pause
                }
                let count = min(rest.count, size - state.filled)
                copy(UnsafeRawBufferPointer(rebasing: rest.prefix(count)), slot, frameSize, &state)
                rest = rest.dropFirst(count)
                state.filled += count
                received.add(UInt64(count), ordering: .relaxed)
                sent.add(count, ordering: .relaxed)
                guard state.filled == size else { continue }
                if !hasStoredFrames { received.add(UInt64(max(0, rawSize - size)), ordering: .relaxed) }
                if peerFrame?.deltas != nil { sent.add(max(0, rawSize / 3 - size), ordering: .relaxed) }
                handOn(chunk, slot, deltas: peerFrame?.deltas, &state)
            }
            return .continue
        }
    }

    private func slot(_ size: Int, _ frameSize: Int?, _ state: inout State) -> UInt32? {
        if let slot = state.slot { return slot }
        let request: SlotQueue.Request = SlotQueue.Request(
            range: plan.id, size: size, frameSize: frameSize ?? 0, rank: state.rank, source: plan.source,
            yieldsToReaders: plan.yieldsToReaders)
        state.slot = dependencies.slots.take(request, resume: dependencies.resume)
        if let slot: UInt32 = state.slot { dependencies.arena.populate(slot: slot, size: request.size) }
        return state.slot
    }

    private func copy(_ part: UnsafeRawBufferPointer, _ slot: UInt32, _ frameSize: Int?, _ state: inout State) {
        guard let source = part.baseAddress else { return }
        if let frameSize {
            let frame = state.frame ?? FrameBuffer(size: frameSize)
            state.frame = frame
            frame.write(source, part.count, at: state.filled)
        } else {
            dependencies.arena.slot(slot).baseAddress.map { _ = memcpy($0 + state.filled, source, part.count) }
        }
    }

    private func handOn(_ chunk: Int, _ slot: UInt32, deltas: (any DeltaDecoder)?, _ state: inout State) {
        let size = dependencies.layout.index[chunk].size
        state.delivered += 1
        state.filled = 0
        state.slot = nil
        guard let frame = state.frame.take() else { return fill(chunk, slot, size) }
        state.decoding += 1
        dependencies.slots.markDecoding(slot)
        let output = UnsafeMutableRawBufferPointer(rebasing: dependencies.arena.slot(slot).prefix(size))
        dependencies.decoders.decode(frame, as: deltas.map { ($0, chunk) }, into: output) { isGood in
            if isGood {
                self.fill(chunk, slot, size)
            } else {
                self.dependencies.slots.abandon(slot)
                let key = ChunkKey(self.plan.blob, chunk)
                self.dependencies.results.post(
                    deltas == nil ? .undecodable(key, of: self.plan) : .deltaFailed(key, range: self.plan.id))
            }
            self.noteDecoded()
        }
    }

    private func fill(_ chunk: Int, _ slot: UInt32, _ size: Int) {
        let connection = dependencies.gate.number
        dependencies.slots.markSent(slot, connection: connection, from: plan.source)
        let request = GateProtocol.Request.fill(
            at: .init(blob: dependencies.handle, chunk: UInt32(chunk)), slot: slot, length: UInt32(size),
            repair: plan.repair)
        if !dependencies.gate.send(request) { dependencies.slots.giveBack(slot, connection: connection) }
    }

    private func noteDecoded() {
        let done = state.withLock { state -> (() -> Void)? in
            state.decoding -= 1
            guard state.decoding == 0, let onDone = state.onDone.take() else { return nil }
            let (delivered, bytes) = (state.delivered, received.load(ordering: .relaxed))
            return { onDone(delivered, bytes) }
        }
        done?()
    }

    /// Ends the range, since no more bytes come. When every frame is decoded, `onDone` is called with the number of
    /// chunks handed on.
    func end(_ onDone: @escaping @Sendable (_ delivered: Int, _ bytes: UInt64) -> Void) {
        dependencies.slots.forget(range: plan.id)
        let (now, slot) = state.withLock { state -> ((Int, UInt64)?, UInt32?) in
            state.frame = nil
            let slot: UInt32? = state.slot.take()
            if state.decoding == 0 { return ((state.delivered, received.load(ordering: .relaxed)), slot) }
            state.onDone = onDone
            return (nil, slot)
        }
        if let slot { dependencies.slots.abandon(slot) }
        if let now { onDone(now.0, now.1) }
    }
}

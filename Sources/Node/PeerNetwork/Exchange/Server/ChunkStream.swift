import CLinux
import Concurrency
import Glibc
import LinuxSystem
import NIOCore
import Synchronization

/// Reads the bytes of one answer in slices, as fast as the client takes them and the upload limits allow. A whole chunk
/// is never in memory.
///
/// Data in the page cache is read on the event loop itself, with RWF_NOWAIT: the copy takes less time
/// than a hop to another thread and back. If the disk is needed, the kernel returns EAGAIN and another thread
/// reads. So a slow disk never holds up an event loop.
final class ChunkStream: PeerBodySource {
    /// Bytes written at once: four TLS records.
    static let sliceBytes = 65_536
    /// Bytes read at once.
    static let readBytes: Int = 4 * sliceBytes

    private enum Phase {
        case idle
        /// The stream waits for the upload gate.
        case asking
        case granted
        /// A thread is reading.
        case reading
        case read(ByteBuffer)
        case failed(Int32)
        case closed
    }

    private struct State {
        var phase = Phase.idle
        /// The current part and how much of it was handed out.
        var part = 0
        var done: UInt64 = 0
        var sent: UInt64 = 0
        /// Bytes of the current part that were read and not yet handed out.
        var rest: ByteBuffer?
    }

    private let parts: [ChunkBytes]
    private let gate: UploadThrottle
    private let id: UInt64
    private let disk: WorkQueue
    private let onClose: @Sendable (_ outcome: PeerServed.Outcome, _ bytes: UInt64) -> Void
    private let state = Mutex(State())

    /// `id` is a slot of `gate`, given back when the stream closes.
    init(
        _ parts: [ChunkBytes], gate: UploadThrottle, id: UInt64, disk: WorkQueue,
        onClose: @escaping @Sendable (_ outcome: PeerServed.Outcome, _ bytes: UInt64) -> Void
    ) {
        self.parts = parts.filter { !$0.range.isEmpty }
        self.gate = gate
        self.id = id
        self.disk = disk
        self.onClose = onClose
    }

    var length: UInt64 { parts.reduce(0) { $0 + UInt64($1.range.count) } }

    // `next` and `close` are called on one event loop. Grants and reads come from other threads, and only after `next`
    // has returned `.wait`.

    func next(_ allocator: ByteBufferAllocator, ready: @escaping @Sendable () -> Void) -> PeerBodyStep {
        let (phase, next) = state.withLock { state -> (Phase, Location?) in (state.phase, current(state)) }
        guard let location = next else { return .failed }
        switch phase {
        case .idle:
            state.withLock { $0.phase = .asking }
            let mayGo = gate.ask(id, bytes: min(location.count, Self.sliceBytes)) { self.granted(ready) }
            return mayGo ? read(location, allocator, ready) : .wait
        case .granted: return read(location, allocator, ready)
        case .read(let buffer): return take(buffer)
        case .failed, .closed: return .failed
        case .asking, .reading: return .wait
        }
    }

    func close(isComplete: Bool) {
        let (outcome, bytes) = state.withLock { state -> (PeerServed.Outcome?, UInt64) in
            defer { state.phase = .closed }
            switch state.phase {
            case .closed: return (nil, 0)
            case .failed: return (.unreadable, state.sent)
            default: return (isComplete ? .sent : .lost, state.sent)
            }
        }
        guard let outcome else { return }
        gate.close(id)
        onClose(outcome, bytes)
    }

    private struct Location {
        let file: File
        let offset: UInt64
        let count: Int
    }

    private func current(_ state: State) -> Location? {
        guard parts.indices.contains(state.part) else { return nil }
        let part = parts[state.part]
        let left = UInt64(part.range.count) - state.done
        return Location(
            file: part.file, offset: part.range.lowerBound + state.done,
            count: Int(min(left, UInt64(Self.readBytes))))
    }

    private func granted(_ ready: @Sendable () -> Void) {
        let isAwaited = state.withLock { state in
            guard case .asking = state.phase else { return false }
            state.phase = .granted
            return true
        }
        if isAwaited { ready() }
    }

    private func read(
        _ location: Location, _ allocator: ByteBufferAllocator, _ ready: @escaping @Sendable () -> Void
    ) -> PeerBodyStep {
        if let rest = state.withLock({ $0.rest }) { return take(rest) }
        var buffer = allocator.buffer(capacity: location.count)
        switch Self.read(location, into: &buffer, clinux_pread_nowait) {
        case 0: return take(buffer)
        case EAGAIN, EOPNOTSUPP, EINTR:
            state.withLock { $0.phase = .reading }
            let empty = buffer
            disk.post {
                var buffer = empty
                let code = Self.read(location, into: &buffer, pread)
                self.finished(code == 0 ? .read(buffer) : .failed(code), ready)
            }
            return .wait
        case let code:
            state.withLock { $0.phase = .failed(code) }
            return .failed
        }
    }

    /// Reads as much as one call gives. Returns 0 or an errno. The end of the file is an error: the chunk should be
    /// there.
    private static func read(
        _ location: Location, into buffer: inout ByteBuffer,
        _ call: (Int32, UnsafeMutableRawPointer?, Int, off_t) -> Int
    ) -> Int32 {
        var code: Int32 = 0
        buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: location.count) { memory in
            var count: Int
            repeat {
                count = call(location.file.descriptor, memory.baseAddress, location.count, off_t(location.offset))
            } while count < 0 && errno == EINTR
            if count <= 0 { code = count < 0 ? errno : ENODATA }
            return max(0, count)
        }
        return code
    }

    private func finished(_ phase: Phase, _ ready: @Sendable () -> Void) {
        let isAwaited = state.withLock { state in
            guard case .reading = state.phase else { return false }
            state.phase = phase
            return true
        }
        if isAwaited { ready() }
    }

    /// Hands out the first slice of what was read, and keeps the rest.
    private func take(_ read: ByteBuffer) -> PeerBodyStep {
        var rest: ByteBuffer = read
        guard let buffer = rest.readSlice(length: min(rest.readableBytes, Self.sliceBytes)) else { return .failed }
        state.withLock { state in
            state.rest = rest.readableBytes > 0 ? rest : nil
            let count = UInt64(buffer.readableBytes)
            state.phase = .idle
            state.done += count
            state.sent += count
            if state.done == UInt64(parts[state.part].range.count) {
                state.part += 1
                state.done = 0
            }
        }
        return .slice(buffer)
    }
}

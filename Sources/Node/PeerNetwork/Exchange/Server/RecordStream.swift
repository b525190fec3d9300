import CLinux
import Concurrency
import Glibc
import LinuxSystem
import NIOCore
import Synchronization

/// Sends the chunks of one answer as records, each compressed if that pays. One chunk is in memory at a time.
///
/// Each record is one chunk of HTTP's chunked coding. As in `ChunkStream`, only cached data is read on the event loop.
final class RecordStream: PeerBodySource {
    struct Dependencies: Sendable {
        let gate: UploadThrottle
        let disk: WorkQueue
        let compressor: ChunkCompressor
    }

    typealias OnClose = @Sendable (_ outcome: PeerServed.Outcome, _ bytes: UInt64, _ wireBytes: UInt64) -> Void

    /// HTTP's size line is padded to a fixed length, so that a payload can be read or compressed into its final place.
    private static let sizeDigits: Int = 6
    private static let lineEnd: String = "\r\n"
    private static let headroom: Int = sizeDigits + lineEnd.utf8.count + ChunkRecord.headerBytes
    private static let codingBytes: Int = sizeDigits + 2 * lineEnd.utf8.count

    private enum Phase {
        case idle
        /// The next record is being read or compressed, or the stream waits for the upload gate.
        case waiting
        case granted
        case failed
        case closed
    }

    private struct State {
        var phase = Phase.idle
        /// The number of chunks that were handed out whole.
        var done: Int = 0
        /// The part of the current record that was not handed out.
        var rest: ByteBuffer?
        var sent: UInt64 = 0
        var wireBytes: UInt64 = 0
        var waited: Duration = .zero
    }

    private let chunks: [ChunkBytes]
    private let request: ChunkRequest
    private let dependencies: Dependencies
    private let id: UInt64
    private let onClose: OnClose
    private let state = Mutex(State())

    /// Each of `chunks` is one chunk. `id` is a slot of the gate, given back when the stream closes.
    init(
        _ chunks: [ChunkBytes], of request: ChunkRequest, _ dependencies: Dependencies, id: UInt64,
        onClose: @escaping OnClose
    ) {
        self.chunks = chunks
        self.request = request
        self.dependencies = dependencies
        self.id = id
        self.onClose = onClose
    }

    func next(_ allocator: ByteBufferAllocator, ready: @escaping @Sendable () -> Void) -> PeerBodyStep {
        let (phase, done, rest) = state.withLock { ($0.phase, $0.done, $0.rest?.readableBytes) }
        switch phase {
        case .waiting: return .wait
        case .granted: return take()
        case .failed, .closed: return .failed
        case .idle:
            guard done < chunks.count else { return .end }
            state.withLock { $0.phase = .waiting }
            guard let rest else {
                read(chunks[done], allocator, ready)
                return .wait
            }
            let mayGo = dependencies.gate.ask(id, bytes: min(rest, ChunkStream.sliceBytes)) {
                self.resume(ready) { $0.phase = .granted }
            }
            return mayGo ? take() : .wait
        }
    }

    func close(isComplete: Bool) {
        let (phase, sent, wireBytes) = state.withLock { state in
            state.rest = nil
            return (exchange(&state.phase, with: .closed), state.sent, state.wireBytes)
        }
        guard phase != .closed else { return }
        dependencies.gate.close(id)
        onClose(phase == .failed ? .unreadable : isComplete ? .sent : .lost, sent, wireBytes)
    }

    /// Ends a wait, unless the stream was closed meanwhile.
    private func resume(_ ready: @Sendable () -> Void, _ change: (inout State) -> Void) {
        let isAwaited = state.withLock { state in
            guard state.phase == .waiting else { return false }
            change(&state)
            return true
        }
        if isAwaited { ready() }
    }

    private func read(_ chunk: ChunkBytes, _ allocator: ByteBufferAllocator, _ ready: @escaping @Sendable () -> Void) {
        var buffer = allocator.buffer(capacity: Self.headroom + chunk.range.count + Self.lineEnd.utf8.count)
        buffer.moveWriterIndex(to: Self.headroom)
        buffer.moveReaderIndex(to: Self.headroom)
        // The buffers are passed on as their only references, so that writing to them copies nothing.
        if Self.fill(&buffer, with: chunk, clinux_pread_nowait) { return encode(consume buffer, chunk, ready) }
        let begun = Mutex<ByteBuffer?>(consume buffer)
        dependencies.disk.post {
            guard var buffer = begun.withLock({ $0.take() }), Self.fill(&buffer, with: chunk, pread) else {
                return self.resume(ready) { $0.phase = .failed }
            }
            self.encode(consume buffer, chunk, ready)
        }
    }

    /// Reads the rest of the chunk. False after an error or the end of the file.
    private static func fill(
        _ buffer: inout ByteBuffer, with chunk: ChunkBytes, _ call: (Int32, UnsafeMutableRawPointer?, Int, off_t) -> Int
    ) -> Bool {
        while buffer.readableBytes < chunk.range.count {
            let left: Int = chunk.range.count - buffer.readableBytes
            let offset = off_t(chunk.range.lowerBound) + off_t(buffer.readableBytes)
            let count: Int = buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: left) { memory in
                var count: Int
                repeat {
                    count = call(chunk.file.descriptor, memory.baseAddress, left, offset)
                } while count < 0 && errno == EINTR
                return max(0, count)
            }
            if count == 0 { return false }
        }
        return true
    }

    private func encode(_ bytes: consuming ByteBuffer, _ chunk: ChunkBytes, _ ready: @escaping @Sendable () -> Void) {
        let raw: ByteBuffer = Self.record(.raw, consume bytes)
        guard let payload = raw.getSlice(at: Self.headroom, length: raw.readableBytes - Self.overhead) else {
            return resume(ready) { $0.phase = .failed }
        }
        dependencies.compressor.compress(
            payload, base: chunk.bases[0], of: request, waited: state.withLock { $0.waited }, headroom: Self.headroom,
            isWanted: { self.state.withLock { $0.phase == .waiting } },
            done: { outcome in
                let record: ByteBuffer = outcome.frame.map { Self.record(outcome.isDelta ? .delta : .zstd, $0) } ?? raw
                self.resume(ready) { state in
                    state.phase = .idle
                    state.rest = record
                    state.waited += outcome.waited
                }
            })
    }

    private static var overhead: Int { codingBytes + ChunkRecord.headerBytes }

    /// Surrounds a payload that has `headroom` before it.
    private static func record(_ encoding: ChunkRecord.Encoding, _ payload: consuming ByteBuffer) -> ByteBuffer {
        var buffer: ByteBuffer = consume payload
        let record = ChunkRecord(encoding, length: buffer.readableBytes)
        let size = String(ChunkRecord.headerBytes + record.length, radix: 16)
        let line: Int = buffer.setString(String(repeating: "0", count: sizeDigits - size.count) + size + lineEnd, at: 0)
        buffer.setInteger(record.header, at: line, endianness: .little)
        buffer.writeString(lineEnd)
        buffer.moveReaderIndex(to: 0)
        return buffer
    }

    /// Hands out the next slice of the current record.
    private func take() -> PeerBodyStep {
        state.withLock { state in
            guard var rest = state.rest.take(),
                let slice = rest.readSlice(length: min(rest.readableBytes, ChunkStream.sliceBytes))
            else { return .failed }
            state.phase = .idle
            state.wireBytes += UInt64(slice.readableBytes)
            if rest.readableBytes > 0 {
                state.rest = rest
            } else {
                state.wireBytes -= UInt64(Self.codingBytes)
                state.sent += UInt64(chunks[state.done].range.count)
                state.done += 1
            }
            return .slice(slice)
        }
    }
}

import Concurrency
import Glibc
import LinuxSystem
import Synchronization
import Zstandard

/// One stored frame on its way to the decoder. The memory is outside Swift's arrays, so that no byte is written twice.
final class FrameBuffer: @unchecked Sendable {
    // @unchecked: only the transfer thread writes it until it is handed to a decoder, and only that one reads it
    // afterwards.
    private let memory: UnsafeMutableRawBufferPointer

    init(size: Int) { memory = .allocate(byteCount: size, alignment: 16) }

    deinit { memory.deallocate() }

    /// Traps when the bytes do not fit: the writer knows the frame's size.
    func write(_ source: UnsafeRawPointer, _ count: Int, at offset: Int) {
        precondition(offset + count <= memory.count, "frame of \(memory.count) bytes written at \(offset)+\(count)")
        if let base = memory.baseAddress { memcpy(base + offset, source, count) }
    }

    var bytes: UnsafeRawBufferPointer { UnsafeRawBufferPointer(memory) }
}

/// Threads that decompress frames. They start on demand. Thread-safe.
package final class DecodePool: Sendable {
    private struct Job: @unchecked Sendable {
        // @unchecked: `output` is an arena slot that belongs to this job alone until `done` was called.
        let frame: FrameBuffer
        let output: UnsafeMutableRawBufferPointer
        let delta: Delta?
    }

    typealias Delta = (decoder: any DeltaDecoder, chunk: Int)

    private final class Context: @unchecked Sendable {
        // @unchecked: it is either among the spare ones or used by one job.
        let decompressor: FrameDecompressor

        init() throws(ZstandardError) { decompressor = try FrameDecompressor() }
    }

    /// Contexts that are kept between jobs, of about 100 KiB each.
    private static let maxSpare: Int = 8

    private let work: WorkQueue
    private let spare: Mutex<[Context]> = Mutex([])

    /// `threads` is the most that run at once.
    package init(threads: Int) throws(SystemError) { work = try WorkQueue("decode", threads: threads) }

    /// Ends the threads after the queued jobs.
    package func stop() { work.stop() }

    /// Decodes a frame into exactly `output`. `done` is called on a decoder's thread, with true when that worked. The
    /// number of jobs is bounded by the arena's slots. After `stop` jobs are dropped, and `done` is not called.
    func decode(
        _ frame: FrameBuffer, as delta: Delta? = nil, into output: UnsafeMutableRawBufferPointer,
        done: @escaping @Sendable (Bool) -> Void
    ) {
        let job = Job(frame: frame, output: output, delta: delta)
        work.post { done(self.run(job)) }
    }

    private func run(_ job: Job) -> Bool {
        // There is no context only when memory is short. The frame then counts as undecodable and is tried again.
        guard let context: Context = spare.withLock({ $0.popLast() }) ?? (try? Context()) else { return false }
        defer { spare.withLock { if $0.count < Self.maxSpare { $0.append(context) } } }
        if let (decoder, chunk) = job.delta {
            return decoder.decode(job.frame.bytes, of: chunk, into: job.output, with: context.decompressor)
        }
        return (try? context.decompressor.decompress(job.frame.bytes, into: job.output)) != nil
    }
}

import Glibc
import LinuxSystem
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

/// Threads that decompress frames. Each has a context of its own. Thread-safe.
package final class DecodePool: Sendable {
    private struct Job: @unchecked Sendable {
        // @unchecked: `output` is an arena slot that belongs to this job alone until `done` was called.
        let frame: FrameBuffer
        let output: UnsafeMutableRawBufferPointer
        let done: @Sendable (Bool) -> Void
    }

    private struct State {
        var jobs: [Job] = []
        var isStopped = false
    }

    private let state = Monitor(State())

    /// Starts the threads.
    package init(threads: Int) throws(SystemError) {
        let state = self.state
        for number in 0..<threads { try Thread.start("decode\(number)") { Self.work(state) } }
    }

    deinit { stop() }

    /// Ends the threads after the queued jobs.
    package func stop() { state.update { $0.isStopped = true } }

    /// Decodes a frame into exactly `output`. `done` is called on a decoder's thread, with true when that worked. The
    /// number of jobs is bounded by the arena's slots. After `stop` jobs are dropped, and `done` is not called.
    func decode(
        _ frame: FrameBuffer, into output: UnsafeMutableRawBufferPointer, done: @escaping @Sendable (Bool) -> Void
    ) {
        let job = Job(frame: frame, output: output, done: done)
        state.update { state in
            if !state.isStopped { state.jobs.append(job) }
        }
    }

    private static func work(_ state: Monitor<State>) {
        // There is no context only when memory is short. The frames then count as undecodable and are tried again.
        let decompressor = try? FrameDecompressor()
        while let job = next(state) {
            do throws(ZstandardError) {
                try decompressor?.decompress(job.frame.bytes, into: job.output)
                job.done(decompressor != nil)
            } catch { job.done(false) }
        }
    }

    private static func next(_ state: Monitor<State>) -> Job? {
        let job: Job?? = state.wait { state in
            if !state.jobs.isEmpty { return .some(state.jobs.removeFirst()) }
            return state.isStopped ? .some(nil) : nil
        }
        return job ?? nil
    }
}

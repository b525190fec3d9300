import LinuxSystem
import Synchronization

/// A thread that waits in the kernel for one read after the other.
package final class LoopThread: Sendable {
    private let name: String
    private let thread = Mutex<Thread?>(nil)
    private let isStopping = Atomic(false)
    private let hasStopped = Atomic(false)

    package init(_ name: String) { self.name = name }

    /// Calls `body` again and again with a buffer of its own, until `stop`.
    package func start(
        bufferSize: Int, _ body: @escaping @Sendable (UnsafeMutableRawBufferPointer) -> Void
    ) throws(SystemError) {
        try thread.withLock { thread throws(SystemError) in
            thread = try Thread.start(name, isInterruptible: true) { [self] in
                let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: bufferSize, alignment: 16)
                defer { buffer.deallocate() }
                while !isStopping.load(ordering: .relaxed) { body(buffer) }
                hasStopped.store(true, ordering: .releasing)
                // No interruption may come after this.
                self.thread.withLock { $0.take() }?.detach()
            }
        }
    }

    package func stop() -> Bool {
        isStopping.store(true, ordering: .releasing)
        if hasStopped.load(ordering: .acquiring) { return true }
        // The thread may be waiting for a read that never comes.
        thread.withLock { $0?.interrupt() }
        return false
    }
}

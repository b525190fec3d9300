import CLinux
import Glibc

/// Wakes a thread that waits in poll(2), by an eventfd(2). Thread-safe.
package struct WakeUp: Sendable {
    private let file: File

    package init() throws(SystemError) { file = File(owning: try retrying("eventfd") { clinux_eventfd() }) }

    /// Readable from `signal` until `clear`.
    package var descriptor: Int32 { file.descriptor }

    package func signal() {
        var count: UInt64 = 1
        // It fails only if the counter is full, and the descriptor is readable then.
        _ = write(file.descriptor, &count, MemoryLayout<UInt64>.size)
    }

    package func clear() {
        var count: UInt64 = 0
        _ = read(file.descriptor, &count, MemoryLayout<UInt64>.size)
    }
}

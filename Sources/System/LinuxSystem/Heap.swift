import CLinux

/// Keeps the memory that malloc retains independent of the number of CPUs.
package enum Heap {
    /// glibc gives each thread an arena, up to eight per CPU, and each arena keeps megabytes of freed memory.
    private static let arenas: Int32 = 8

    /// Allows no more arenas than can be in use at once. Call it before the process starts threads.
    package static func limitArenas() { clinux_limit_arenas(min(arenas, Int32(clamping: max(2, Processors.usable)))) }

    /// Returns free pages to the kernel. It takes milliseconds, so it is for the end of a burst of work.
    package static func trim() { clinux_trim_heap() }
}

import CLinux
import Glibc
import LinuxSystem
import Synchronization

/// The memory that chunks pass through on their way to the gate: one memfd of `slotCount` slots, mapped in both
/// processes.
///
/// Pages exist from their first use only, so large slots cost nothing until a large chunk comes. `release` gives all of
/// them back. The owner of a slot number is the slot's only writer until it is given back: `FetchScheduler` sees to
/// that.
package final class Arena: @unchecked Sendable {
    // @unchecked: the mapping never changes, and a slot's contents belong to its owner alone.
    package let file: File
    package let slotSize: Int
    package let slotCount: Int
    private let base: UnsafeMutableRawPointer
    /// The bytes of each slot that `populate` has given pages.
    private let populated: Mutex<[UInt32: Int]> = Mutex([:])
    /// MADV_POPULATE_WRITE, which older C libraries do not define.
    private static let populateAdvice: Int32 = 23

    /// Makes and maps the memory. It is sealed, so that the gate's mapping can never be cut short.
    package init(slotSize: Int, slotCount: Int) throws(SystemError) {
        self.slotSize = slotSize
        self.slotCount = slotCount
        file = try File.memory(name: "chunkd-arena", size: slotSize * slotCount)
        try file.seal(CLINUX_SEAL_SHRINK | CLINUX_SEAL_GROW)
        guard
            let base = mmap(nil, slotSize * slotCount, PROT_READ | PROT_WRITE, MAP_SHARED, file.descriptor, 0),
            base != MAP_FAILED
        else { throw SystemError(errno, "mmap", "arena of \(slotSize * slotCount) bytes") }
        self.base = base
    }

    deinit { munmap(base, slotSize * slotCount) }

    /// A slot's memory.
    package func slot(_ number: UInt32) -> UnsafeMutableRawBufferPointer {
        UnsafeMutableRawBufferPointer(start: base + Int(number) * slotSize, count: slotSize)
    }

    /// Allocates the pages for a chunk with one call, which is cheaper than a fault for each. Before Linux 5.14 the
    /// call fails, and the faults remain.
    func populate(slot: UInt32, size: Int) {
        let grows: Bool = populated.withLock { sizes in
            guard size > sizes[slot, default: 0] else { return false }
            sizes[slot] = size
            return true
        }
        if grows { _ = madvise(base + Int(slot) * slotSize, min(size, slotSize), Self.populateAdvice) }
    }

    /// Gives the pages of a free slot back to the system.
    package func release(slot: UInt32) {
        populated.withLock { $0[slot] = nil }
        _ = madvise(base + Int(slot) * slotSize, slotSize, Int32(MADV_REMOVE))
    }

    /// Gives all pages back to the system. No slot may be in use.
    package func release() {
        populated.withLock { $0 = [:] }
        // MADV_REMOVE frees the memfd's pages for both processes (madvise(2)). A failure costs memory, nothing else.
        _ = madvise(base, slotSize * slotCount, Int32(MADV_REMOVE))
    }
}

import Glibc
import LinuxSystem

/// Memory that no other process can reach. Its pages exist from their first use, and return to the system with this
/// object, which malloc(3) does not promise.
final class PrivateBuffer: @unchecked Sendable {
    // @unchecked: the mapping never changes, and its users divide the contents among themselves.
    let bytes: UnsafeMutableRawBufferPointer

    init(size: Int) throws(SystemError) {
        let base: UnsafeMutableRawPointer? =
            size == 0 ? nil : mmap(nil, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
        guard base != MAP_FAILED else { throw SystemError(errno, "mmap", "a buffer of \(size) bytes") }
        bytes = UnsafeMutableRawBufferPointer(start: base, count: size)
    }

    /// The contents become zeros.
    func releasePages() { if !bytes.isEmpty { madvise(bytes.baseAddress, bytes.count, MADV_DONTNEED) } }

    deinit { if !bytes.isEmpty { munmap(bytes.baseAddress, bytes.count) } }
}

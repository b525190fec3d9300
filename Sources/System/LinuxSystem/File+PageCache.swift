import CLinux
import Glibc

extension File {
    /// Limit of the bytes of a file that are inspected, which takes 4 MiB of memory.
    private static let maxInspectedBytes: UInt64 = 16 << 30

    /// Opens a path beneath this directory. Nil if the kernel knows that nothing has looked it up lately.
    package func openIfCached(_ path: [UInt8]) throws(SystemError) -> File? {
        let name: [CChar] = path.map { CChar(bitPattern: $0) } + [0]
        let opened: Int32 = clinux_open_cached(descriptor, name)
        let code: Int32 = errno
        if opened >= 0 { return File(owning: opened) }
        guard code == EAGAIN || code == ENAMETOOLONG else { throw SystemError(code, "openat2") }
        return nil
    }

    /// The parts of the file that are in the page cache. It reads no data. The caller must own the file or have
    /// CAP_FOWNER, since mincore(2) reports every page as cached to others.
    package func cachedRanges() throws(SystemError) -> [Range<UInt64>] {
        let length = Int(min(try size(), Self.maxInspectedBytes))
        guard length > 0 else { return [] }
        let map: UnsafeMutableRawPointer? = mmap(nil, length, PROT_NONE, MAP_SHARED, descriptor, 0)
        guard let map, map != MAP_FAILED else { throw SystemError(errno, "mmap") }
        defer { munmap(map, length) }
        let pageSize: Int = sysconf(Int32(_SC_PAGESIZE))
        var pages = [UInt8](repeating: 0, count: (length + pageSize - 1) / pageSize)
        guard mincore(map, length, &pages) == 0 else { throw SystemError(errno, "mincore") }
        var ranges: [Range<UInt64>] = []
        for page in pages.indices where pages[page] & 1 == 1 {
            var start = UInt64(page * pageSize)
            if ranges.last?.upperBound == start { start = ranges.removeLast().lowerBound }
            ranges.append(start..<UInt64(min(length, (page + 1) * pageSize)))
        }
        return ranges
    }
}

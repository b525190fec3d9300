import CLinux
import Glibc

/// Free and total bytes of a file system (statvfs(2)).
package struct FileSystemSpace: Equatable, Sendable {
    /// Bytes that users other than root may still write.
    package let free: UInt64
    package let total: UInt64
}

extension FileSystemSpace {
    /// Measures the file system below a path.
    package init(at path: String) throws(SystemError) { try self.init(of: File(naming: path)) }

    /// Measures the file system that holds an open file. This is one system call, which a frozen file system does not
    /// hold up.
    package init(of file: File) throws(SystemError) {
        var value = statvfs()
        try retrying("fstatvfs") { fstatvfs(file.descriptor, &value) }
        let unit = UInt64(value.f_frsize)
        self.init(free: UInt64(value.f_bavail) * unit, total: UInt64(value.f_blocks) * unit)
    }
}

/// The kernel's page cache.
package enum PageCache {
    /// Drops every clean page of the machine that is not mapped. This reaches all mounts, overlays and namespaces at
    /// once, whatever names their files have.
    package static func drop() throws(SystemError) {
        let file = try File(path: "/proc/sys/vm/drop_caches", flags: O_WRONLY)
        try retrying("write drop_caches") { write(file.descriptor, "1\n", 2) }
    }
}

extension File {
    /// Reserves disk space for every byte up to `size`, so that a later write cannot fail for lack of space.
    package func allocate(_ size: UInt64) throws(SystemError) {
        let code = posix_fallocate(descriptor, 0, off_t(size))
        guard code == 0 else { throw SystemError(code, "posix_fallocate", "\(size) bytes") }
    }

    /// Drops the clean pages of a range from memory, so that the next read of it reaches the disk.
    package func dropCache(_ range: Range<UInt64>) {
        posix_fadvise(descriptor, off_t(range.lowerBound), off_t(range.count), POSIX_FADV_DONTNEED)
    }
}

import Glibc
import LinuxSystem

/// Free space that chunkgate leaves to others.
///
/// chunkgate is root and could take the last block, even the blocks reserved for root. chunkd's databases, containerd
/// and the containers share the file system and cannot: they would fail while images go on growing.
enum DiskFloor {
    /// The free bytes that chunkgate leaves: 2 % of the file system, but at least 64 MiB and at most 1 GiB, since
    /// databases and logs need no more. It is never more than a sixteenth of the file system, so that small ones can be
    /// used at all.
    static func bytes(of space: FileSystemSpace) -> UInt64 {
        min(max(space.total / 50, 64 << 20), 1 << 30, space.total / 16)
    }

    /// Throws ENOSPC when writing `count` bytes more would take the file system of `file` below the floor.
    /// - Parameter minFreePercent: raises the floor by this share of the file system.
    static func check(_ file: File, _ path: String, for count: Int, minFreePercent: Int = 0) throws(StoreError) {
        let space = try attempt("check free space at \(path)") { () throws(SystemError) in
            try FileSystemSpace(of: file)
        }
        let needed = bytes(of: space) + UInt64(count)
        if space.free < needed { throw full(path, space, errno: ENOSPC) }
        guard space.free < needed + space.total / 100 * UInt64(minFreePercent) else { return }
        throw StoreError(
            .diskFull,
            "\(path) is read on demand, and may not take its file system below quota.minFree (\(minFreePercent)%): "
                + "\(space.free >> 20) of \(space.total >> 20) MiB are free. Free space there, or use a larger disk",
            errno: ENOSPC)
    }

    /// Describes a write that found no space: which file system is full, and what happens now.
    static func explain(_ error: SystemError, _ file: File, _ path: String, _ doing: String) -> StoreError {
        guard [ENOSPC, EDQUOT].contains(error.errno), let space = try? FileSystemSpace(of: file) else {
            return StoreError(error, doing)
        }
        return full(path, space, errno: error.errno)
    }

    private static func full(_ path: String, _ space: FileSystemSpace, errno: Int32) -> StoreError {
        if errno == EDQUOT {
            return StoreError(
                .diskFull,
                "the disk quota for \(path) is exhausted, though \(space.free >> 20) of \(space.total >> 20) MiB are free. "
                    + "Resident data can be read; chunkd removes unused images. If this persists, raise the quota",
                errno: errno)
        }
        return StoreError(
            .diskFull,
            "the file system of \(path) is full: \(space.free >> 20) of \(space.total >> 20) MiB are free, and chunkgate "
                + "leaves \(bytes(of: space) >> 20) MiB to others. Resident data can be read; chunkd removes "
                + "unused images. If this persists, free space there or use a larger disk", errno: errno)
    }
}

import CLinux
import ChunkCore
import Glibc
import LinuxSystem

// The disk space of absent chunks: docs/internals/formats/store.md, "Reserved space".
extension Blob {
    /// Bytes of the backing file that have no blocks yet. The file system records this, so it outlives the process.
    func unallocatedBytes() throws(StoreError) -> UInt64 {
        let blocks = try attempt("stat blob \(key.blob)") { () throws(SystemError) in try data.status().st_blocks }
        let size = Self.backingSize(boundaries.rawSize)
        return size - min(size, UInt64(blocks) * 512)
    }

    var absentBytes: UInt64 { boundaries.rawSize - residentBytes }

    /// Gives blocks to the absent chunks. No byte of the file changes, so writes may go on meanwhile.
    func allocateAbsentChunks() throws(SystemError) {
        // btrfs shares and frees an extent only as a whole. A clone of one chunk would end the reservation of its
        // neighbors, so there each chunk gets its own extent.
        let separatesExtents = try data.fileSystem() == .btrfs
        var ranges: [Range<UInt64>] = []
        for chunk in 0..<boundaries.count where !resident.contains(chunk) {
            let range = boundaries.range(of: chunk)
            if !separatesExtents, let last = ranges.last, last.upperBound == range.lowerBound {
                ranges[ranges.count - 1] = last.lowerBound..<range.upperBound
            } else {
                ranges.append(range)
            }
        }
        for range in ranges {
            try retrying("fallocate", path) {
                clinux_allocate(data.descriptor, off_t(range.lowerBound), off_t(range.count))
            }
        }
    }
}

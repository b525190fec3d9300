import ChunkCore

/// The pieces of a file that have data, and their places on a layer's device.
///
/// The device has each block of the file that holds data, whole and in order. Parts of such a block that are in a hole
/// are zeros.
struct SparseMap {
    /// Maximum number of pieces. A map of 1 MiB, the most that Go's reader takes in a pax header, has no more.
    static let maxPieces = 262_144

    /// Offsets and sizes in the file.
    private let pieces: [Range<UInt64>]

    /// A file that is one piece.
    init(size: UInt64) { pieces = size == 0 ? [] : [0..<size] }

    /// A map of offsets and sizes in turn, for a file of `size` bytes.
    init(_ map: [UInt64], size: UInt64) throws(LayerError) {
        var pieces: [Range<UInt64>] = []
        var end: UInt64 = 0
        guard map.count % 2 == 0 else { throw LayerError(.invalidArchive, "the map of a sparse file is truncated") }
        for at in stride(from: 0, to: map.count, by: 2) {
            let (start, count) = (map[at], map[at + 1])
            guard start >= end, start <= size, count <= size - start else {
                throw LayerError(.invalidArchive, "the map of a sparse file is out of order")
            }
            end = start + count
            if count > 0 { pieces.append(start..<end) }
        }
        self.pieces = pieces
    }

    /// Bytes of data.
    var dataSize: UInt64 { pieces.reduce(0) { $0 + UInt64($1.count) } }

    /// Places the data on the device from the block `first` on. Returns the file's extents and its data in the order of
    /// the archive, from `archive` on. `next` is the first free block afterwards.
    func place(
        at archive: UInt64, first: UInt64
    ) -> (extents: [FileTree.Extent], sections: [DataSection], next: UInt64) {
        let block = UInt64(Limits.blockSize)
        var extents: [FileTree.Extent] = []
        var sections: [DataSection] = []
        var next = first
        var position = archive
        // The last block of the file that has a place.
        var last: UInt64?
        for piece in pieces {
            let (from, to) = (piece.lowerBound / block, (piece.upperBound - 1) / block)
            let isShared = last == from
            let start = isShared ? next - 1 : next
            let device = start * block + piece.lowerBound % block
            sections.append(DataSection(archive: position, device: device, count: UInt64(piece.count)))
            position += UInt64(piece.count)
            let new = isShared ? from + 1 : from
            if new <= to {
                let count = UInt32(to - new + 1)
                if let previous = extents.indices.last, let last, last + 1 == new {
                    extents[previous].count += count
                } else {
                    extents.append(.init(fileBlock: UInt32(new), device: 0, block: UInt32(next), count: count))
                }
                next += UInt64(count)
            }
            last = to
        }
        return (extents, sections, next)
    }
}

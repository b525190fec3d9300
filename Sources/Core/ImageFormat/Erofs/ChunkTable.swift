/// The table behind a chunk-based inode that is not empty (`struct erofs_inode_chunk_index`).
struct ChunkTable {
    /// Bytes of a chunk, as a power of two.
    let bits: UInt64
    let count: UInt64
    /// Entries of 8 bytes name a device; those of 4 bytes mean the bootstrap.
    let entrySize: UInt64
    private let inode: Inode

    init(of inode: Inode) {
        self.inode = inode
        entrySize = inode.union & 0x20 != 0 ? 8 : 4
        bits = 12 + UInt64(inode.union & 0x1F)
        count = ((inode.size - 1) >> bits) + 1
    }

    /// Byte offset of an entry. Its last four bytes are the block.
    func offset(of number: UInt64) -> UInt64 { ((inode.bodyOffset + entrySize - 1) / entrySize + number) * entrySize }

    /// Bytes of the file in a chunk.
    func size(of number: UInt64) -> UInt64 { min(inode.size - (number << bits), 1 << bits) }

    /// Nil for a hole.
    @inline(__always)
    func chunk(_ number: UInt64, in bytes: ImageBytes) throws(ErofsError) -> (device: UInt16, block: UInt32)? {
        let at: UInt64 = offset(of: number)
        let block: UInt32 = try bytes.integer(at: at + entrySize - 4, inode.place)
        guard block != .max else { return nil }
        return (entrySize == 8 ? try bytes.integer(at: at + 2, inode.place) : 0, block)
    }
}

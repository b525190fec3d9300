import ChunkCore

/// The inode numbers of one layer, which continue those of the layers below:
/// docs/internals/formats/containerd.md, "Inode numbers". Pure.
///
/// A number is 128 × *block* + *slot*. The slot is the inode's place in its 4 KiB of the bootstrap, and the block is free
/// to choose. It advances by 17 for each inode. That keeps numbers more than 2,048 apart, so they differ as doubles
/// whatever overlayfs puts into their top bits. Since 17 is odd, the low 31 bits repeat only after 2^24 steps, and bits
/// 7 to 15 take all their values in turn.
package struct InodeNumbers: Sendable {
    /// What a layer has to know of the numbers below it.
    package struct Position: Equatable, Sendable {
        /// The position of the lowest layer, and of a native image.
        package static let lowest = Position(block: reservedBlocks, linked: [])

        /// The first block that is free, below `period`.
        fileprivate(set) var block: Int
        /// The low 16 bits of the first `maxLinked` files with several links.
        fileprivate var linked: [UInt16]
    }

    /// The positions before and after a layer.
    package struct Span: Equatable, Sendable {
        /// Limit of the size of `bytes`.
        package static let maxSize: Int = 2 * (8 + 2 * maxLinked)

        package let start: Position
        package let end: Position
    }

    static let slotsPerBlock: Int = Limits.blockSize / Int(Inode.slotSize)
    /// Blocks of a window, which holds at most one inode.
    static let windowBlocks: Int = 16
    /// Blocks after which the low 31 bits repeat.
    static let period: Int = (1 << 31) / slotsPerBlock
    /// The first windows are kept for the root, whose number has 16 bits in the superblock. Its attributes may fill five.
    static let reservedBlocks: Int = 8 * windowBlocks
    /// A quarter of the 65,536 values, so that a free one is near.
    private static let maxLinked: Int = 16_384
    /// Steps after which bits 7 to 15 repeat.
    private static let rows: Int = (1 << 16) / slotsPerBlock

    let start: Position
    /// The first block that is free. It may exceed `period`.
    private(set) var next: Int
    private let step: Int
    /// By the bootstrap's inode number: its block, or 0.
    private var blocks: [UInt32]
    private var linked: [UInt16]
    /// By value: whether `linked` has it. Empty until it is needed.
    private var isLinked: [Bool] = []
    /// Steps that the layer may still skip for its linked files. That is at most 300 KiB of chunk table.
    private var spareSteps: Int

    /// - Parameter isPacked: uses every window, at the cost of the low bits.
    init(bootstrapSize: Int, after start: Position, isPacked: Bool = false) {
        self.start = start
        next = isPacked ? Self.reservedBlocks : start.block
        step = Self.windowBlocks + (isPacked ? 0 : 1)
        spareSteps = isPacked ? 0 : 1 << 16
        linked = start.linked
        blocks = [UInt32](repeating: 0, count: bootstrapSize / Int(Inode.slotSize))
    }

    package var span: Span {
        var block = next % Self.period
        while block < Self.reservedBlocks { block += step }
        return Span(start: start, end: Position(block: block, linked: linked))
    }

    /// The number for an inode number of the bootstrap, before the base is added.
    package subscript(nid: UInt64) -> UInt64 {
        let slots = UInt64(Self.slotsPerBlock)
        return (nid < UInt64(blocks.count) ? UInt64(blocks[Int(nid)]) : 0) * slots + nid % slots
    }

    func contains(_ nid: UInt64) -> Bool { blocks[Int(nid)] != 0 }

    /// Numbers an inode whose record touches `count` blocks, and returns its block.
    mutating func add(_ inode: Inode, blocks count: Int) -> Int {
        if inode.linkCount > 1, inode.type != .directory, linked.count < Self.maxLinked {
            skipLinked(slot: Int(inode.nid) % Self.slotsPerBlock)
        }
        let block = next
        blocks[Int(inode.nid)] = UInt32(block)
        repeat { next += step } while next / Self.windowBlocks <= (block + count - 1) / Self.windowBlocks
        return block
    }

    /// Advances to a block at which no earlier file with several links has the same low 16 bits, and takes them.
    private mutating func skipLinked(slot: Int) {
        if isLinked.isEmpty {
            isLinked = [Bool](repeating: false, count: 1 << 16)
            for value in linked { isLinked[Int(value)] = true }
        }
        let (first, stride) = (next * Self.slotsPerBlock + slot, step * Self.slotsPerBlock)
        let steps = (0..<min(Self.rows, spareSteps + 1)).first { !isLinked[(first + $0 * stride) & 0xFFFF] } ?? 0
        let value = (first + steps * stride) & 0xFFFF
        isLinked[value] = true
        linked.append(UInt16(value))
        spareSteps -= steps
        next += steps * step
    }

    fileprivate static func position(from reader: inout ByteReader) -> Position? {
        guard let block = reader.integer(UInt32.self).map({ Int($0) }), (reservedBlocks..<period).contains(block),
            let count = reader.integer(UInt32.self).map({ Int($0) }), count <= maxLinked, reader.remaining >= 2 * count
        else { return nil }
        return Position(block: block, linked: (0..<count).compactMap { _ in reader.integer(UInt16.self) })
    }
}

extension InodeNumbers.Position {
    package var bytes: [UInt8] {
        var out = ByteWriter(capacity: 8 + 2 * linked.count)
        out.integer(UInt32(block))
        out.integer(UInt32(linked.count))
        for value in linked { out.integer(value) }
        return out.bytes
    }
}

extension InodeNumbers.Span {
    package var bytes: [UInt8] { start.bytes + end.bytes }

    package init?(bytes: [UInt8]) {
        var reader = ByteReader(bytes)
        guard let start = InodeNumbers.position(from: &reader), let end = InodeNumbers.position(from: &reader),
            reader.remaining == 0
        else { return nil }
        self.init(start: start, end: end)
    }
}

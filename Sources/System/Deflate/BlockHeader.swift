/// The bits at the beginning of a deflate block that say how its codes are read (RFC 1951, 3.2.3). Value type.
package struct BlockHeader: Equatable, Sendable {
    /// The first bit is the lowest of the first byte. Bits behind the last are zero.
    package let bytes: [UInt8]
    package let bitCount: Int

    /// Limit of bytes: 17 bits, 19 lengths of 3 bits, and 320 codes of up to 14 bits, 578 bytes in all.
    static let maxBytes = 578

    package init(bytes: [UInt8], bitCount: Int) {
        self.bytes = bytes
        self.bitCount = bitCount
    }

    /// The header that makes the rest of a stored block a block by itself.
    init(stored count: Int, isLast: Bool) {
        let (low, high) = (UInt8(count & 0xFF), UInt8(count >> 8))
        self.init(bytes: [isLast ? 1 : 0, low, high, ~low, ~high], bitCount: 40)
    }

    var isLast: Bool { (bytes.first ?? 0) & 1 == 1 }

    /// The length of a stored block, whose header ends with that and its complement. Nil for any other header.
    var storedCount: Int? {
        guard (35...42).contains(bitCount), bytes[0] & 6 == 0 else { return nil }
        let lengths: Int = bytes.reversed().reduce(0) { $0 << 8 | Int($1) } >> (bitCount - 32)
        return (lengths ^ lengths >> 16) & 0xFFFF == 0xFFFF ? lengths & 0xFFFF : nil
    }

    var isPossible: Bool { bytes.count <= Self.maxBytes && bytes.count == (bitCount + 7) / 8 }

    /// Collects the header of a block from a stream.
    struct Reading {
        private var bytes: [UInt8] = []
        /// Lower bits of the first byte, which belong to the block before.
        private let skipped: Int

        /// - Parameter unused: number of upper bits of the stream's last byte that belong to this block.
        init(after byte: UInt8, unused: Int) {
            if unused > 0 { bytes = [byte] }
            skipped = unused > 0 ? 8 - unused : 0
        }

        mutating func add(_ more: some Sequence<UInt8>) { bytes += more }

        /// - Parameter unused: number of bits at the end that are not the header's.
        func header(unused: Int) -> BlockHeader {
            let count = bytes.count * 8 - skipped - unused
            var shifted = (0..<(count + 7) / 8).map { at in
                let next = at + 1 < bytes.count ? UInt16(bytes[at + 1]) : 0
                return UInt8(truncatingIfNeeded: (next << 8 | UInt16(bytes[at])) >> skipped)
            }
            if count % 8 > 0 { shifted[count / 8] &= 1 << (count % 8) - 1 }
            return BlockHeader(bytes: shifted, bitCount: count)
        }
    }
}

/// The record of which chunks of a blob are on disk: docs/internals/formats/store.md, "Residency map".
///
/// The file has two banks, written in turn; the valid one with the higher sequence number is the map. A torn or flipped
/// bank is not valid (CRC-32C), so a reader falls back to the other, which is older. So the map on disk may be behind
/// the data, but is never ahead of it. Without a valid bank, every chunk counts as absent.
package struct ResidencyMap: Equatable, Sendable {
    /// The blob that the map belongs to, by its digest and that of its chunk index. The index decides which bytes are
    /// the blob's. If residency were shared across indexes, one image could vouch for another's bytes.
    package struct Key: Hashable, Sendable {
        package let blob: Digest
        package let index: Digest
        package init(blob: Digest, index: Digest) {
            self.blob = blob
            self.index = index
        }
    }

    package let key: Key
    package let chunkCount: Int
    package let rawSize: UInt64
    /// The sequence number. It is one higher than that of the previous map.
    package var sequence: UInt64
    /// Bit n%8 of byte n/8 is chunk n; unused bits are 0.
    package private(set) var bits: [UInt8]

    package static let version: UInt32 = 1
    private static let magic: [UInt8] = Array("CHKDMAP\n".utf8)
    private static let headerSize = 104

    /// An empty map.
    package init(key: Key, chunkCount: Int, rawSize: UInt64) {
        self.key = key
        self.chunkCount = chunkCount
        self.rawSize = rawSize
        sequence = 0
        bits = [UInt8](repeating: 0, count: (chunkCount + 7) / 8)
    }

    /// A copy of this map with other bits and another sequence number. Unused bits are cleared.
    package func with(bits: [UInt8], sequence: UInt64) -> ResidencyMap {
        precondition(bits.count == self.bits.count, "a map of \(chunkCount) chunks has \(self.bits.count) bytes")
        var copy = self
        copy.bits = bits
        copy.sequence = sequence
        if chunkCount % 8 != 0 { copy.bits[bits.count - 1] &= 1 << UInt8(chunkCount % 8) - 1 }
        return copy
    }

    package func isResident(_ chunk: Int) -> Bool { bits[chunk / 8] >> UInt8(chunk % 8) & 1 == 1 }

    /// Number of resident chunks.
    package var residentCount: Int { bits.reduce(0) { $0 + $1.nonzeroBitCount } }

    /// Whether every chunk is resident.
    package var isComplete: Bool { residentCount == chunkCount }

    /// Size of one bank in bytes: header, bits and CRC, rounded up to whole blocks, so that the two banks never share a
    /// block.
    package static func bankSize(chunkCount: Int) -> Int {
        let used = headerSize + (chunkCount + 7) / 8 + 4
        return (used + Limits.blockSize - 1) / Limits.blockSize * Limits.blockSize
    }

    /// The reason why a map file cannot be used. Damage is not such a reason: chunks whose record is damaged count as
    /// absent.
    package enum Refused: Error, Equatable, CustomStringConvertible {
        case newerVersion(found: UInt32)
        case wrongKey(expected: Key, found: Key)

        package var description: String {
            switch self {
            case .newerVersion(let found):
                "residency map has format \(found), this program supports \(ResidencyMap.version): upgrade chunkgate"
            case .wrongKey(let expected, let found):
                "residency map is of blob \(found.blob) index \(found.index), expected \(expected.blob) \(expected.index)"
            }
        }
    }

    /// The condition of a map file.
    package enum Condition: Equatable, Sendable {
        /// Both banks are valid, or one is and the other was never written.
        case good
        /// One bank is damaged, and the other is used.
        case fellBack
        /// No bank is valid, so all chunks count as absent.
        case lost
    }

    /// Reads the newest valid bank of a map file. Never traps, whatever the bytes.
    package static func decode(
        _ file: [UInt8], key: Key, chunkCount: Int, rawSize: UInt64
    ) throws(Refused) -> (map: ResidencyMap, condition: Condition) {
        let empty = ResidencyMap(key: key, chunkCount: chunkCount, rawSize: rawSize)
        let size = bankSize(chunkCount: chunkCount)
        var best: ResidencyMap?
        var damaged = 0
        for bank in 0..<2 {
            guard file.count >= (bank + 1) * size else {
                damaged += 1
                continue
            }
            let bytes = file[bank * size..<(bank + 1) * size]
            if bytes.allSatisfy({ $0 == 0 }) { continue }
            guard let map = try decodeBank(bytes, empty) else {
                damaged += 1
                continue
            }
            if best.map({ map.sequence > $0.sequence }) ?? true { best = map }
        }
        let condition: Condition = damaged == 0 ? .good : best == nil ? .lost : .fellBack
        return (best ?? empty, condition)
    }

    private static func decodeBank(_ bytes: ArraySlice<UInt8>, _ empty: ResidencyMap) throws(Refused) -> ResidencyMap? {
        var reader = ByteReader(bytes)
        guard let magic = reader.take(8), Array(magic) == Self.magic, let version = reader.integer(UInt32.self),
            let stated = reader.integer(UInt32.self), let sequence = reader.integer(UInt64.self),
            let blob = reader.digest(), let index = reader.digest(), let count = reader.integer(UInt32.self),
            reader.take(4) != nil, let rawSize = reader.integer(UInt64.self)
        else { return nil }
        let length = Int(stated)
        guard length >= headerSize, length + 4 <= bytes.count else { return nil }
        var tail = ByteReader(bytes[(bytes.startIndex + length)...])
        guard CRC32C.checksum(bytes[bytes.startIndex..<bytes.startIndex + length]) == tail.integer(UInt32.self)
        else { return nil }
        // The CRC is right, so these values are what a program wrote, not damage.
        guard version == Self.version else { throw .newerVersion(found: version) }
        let key = Key(blob: blob, index: index)
        guard key == empty.key, count == empty.chunkCount, rawSize == empty.rawSize else {
            throw .wrongKey(expected: empty.key, found: key)
        }
        guard let bits = reader.take(empty.bits.count) else { return nil }
        return empty.with(bits: Array(bits), sequence: sequence)
    }

    /// Offset of this map's bank in the file, in bytes.
    package var bankOffset: UInt64 { sequence % 2 * UInt64(Self.bankSize(chunkCount: chunkCount)) }

    /// Encodes this map as one bank of `bankSize` bytes.
    package func encodeBank() -> [UInt8] {
        var out = ByteWriter(capacity: Self.bankSize(chunkCount: chunkCount))
        out.raw(Self.magic)
        out.integer(Self.version)
        out.integer(UInt32(Self.headerSize + bits.count))
        out.integer(sequence)
        out.digest(key.blob)
        out.digest(key.index)
        out.integer(UInt32(chunkCount))
        out.integer(UInt32(0))
        out.integer(rawSize)
        out.raw(bits)
        out.integer(CRC32C.checksum(out.bytes))
        out.pad(to: Self.bankSize(chunkCount: chunkCount))
        return out.bytes
    }
}

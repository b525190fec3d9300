import ChunkCore

/// The exact residency of some consecutive chunks at a node, from an answer.
package struct ResidencyWindow: Equatable, Sendable {
    /// Maximum number of chunks per window: 512 bytes of bits, 1 KiB of header.
    package static let maxChunks = 4096

    /// The chunk of the first bit.
    package let first: Int
    /// Bit n % 8 of byte n / 8 is chunk `first` + n.
    package private(set) var bits: [UInt8]

    /// Nil when there are no bits, too many of them, or the chunks could not exist.
    package init?(first: Int, bits: [UInt8]) {
        guard !bits.isEmpty, bits.count * 8 <= Self.maxChunks, first >= 0,
            first <= Limits.maxChunksPerBlob
        else { return nil }
        self.first = first
        self.bits = bits
    }

    /// The part of a whole blob's bits that begins with its first resident chunks; nil when it has none.
    package init?(whole bits: [UInt8]) {
        guard let start = bits.firstIndex(where: { $0 != 0 }) else { return nil }
        self.init(first: start * 8, bits: Array(bits[start...].prefix(Self.maxChunks / 8)))
    }

    /// Whether the chunk is resident on the node; nil when the chunk is outside the window.
    package subscript(chunk: Int) -> Bool? {
        let at = chunk - first
        guard at >= 0, at >> 3 < bits.count else { return nil }
        return bits[at >> 3] >> UInt8(at & 7) & 1 == 1
    }

    /// Notes one chunk; false when it is outside the window.
    mutating func set(_ chunk: Int, _ isResident: Bool) -> Bool {
        let at = chunk - first
        guard at >= 0, at >> 3 < bits.count else { return false }
        if isResident { bits[at >> 3] |= 1 << UInt8(at & 7) } else { bits[at >> 3] &= ~(1 << UInt8(at & 7)) }
        return true
    }
}

import ChunkCore

/// The chunks of a blob that a node has, as bits from a first chunk on. It is only a hint. Value type.
package struct PeerResidency: Sendable, Equatable {
    /// The chunk of the first bit, a multiple of 8.
    package let first: Int
    /// Bit n%8 of byte n/8 is chunk `first` + n, as in a residency map. Nothing is known of other chunks.
    package let bits: [UInt8]

    /// Nil when `first` is not a multiple of 8 or out of bounds.
    package init?(first: Int, bits: [UInt8]) {
        guard first >= 0, first % 8 == 0, first <= PeerProtocol.maxChunkNumber,
            bits.count <= PeerProtocol.maxResidencyBytes
        else { return nil }
        self.first = first
        self.bits = bits
    }

    /// Whether a chunk is resident; nil when that is not known.
    package func has(_ chunk: Int) -> Bool? {
        guard chunk >= first, (chunk - first) / 8 < bits.count else { return nil }
        return bits[(chunk - first) / 8] >> UInt8((chunk - first) % 8) & 1 == 1
    }

    /// The part around a chunk that fits a header: `maxHeaderBits` bytes from a little before it.
    package func window(around chunk: Int) -> PeerResidency {
        guard bits.count > PeerProtocol.maxHeaderBits else { return self }
        let wanted = (max(chunk, first) - first) / 8 - PeerProtocol.maxHeaderBits / 8
        let start = min(max(0, wanted), bits.count - PeerProtocol.maxHeaderBits)
        return PeerResidency(
            unchecked: first + start * 8, Array(bits[start..<start + PeerProtocol.maxHeaderBits]))
    }

    private init(unchecked first: Int, _ bits: [UInt8]) {
        self.first = first
        self.bits = bits
    }

    /// `<first>:<hex bits>`
    package var headerValue: String { "\(first):" + Hex.text(bits) }

    /// Parses a header value; nil for anything malformed or too long.
    package init?(headerValue text: some StringProtocol) {
        guard let colon = text.firstIndex(of: ":"), let first = decimal(text[..<colon]) else { return nil }
        let digits = text[text.index(after: colon)...]
        guard digits.utf8.count <= PeerProtocol.maxHeaderBits * 2, let bits = Hex.bytes(digits) else { return nil }
        self.init(first: first, bits: bits)
    }
}

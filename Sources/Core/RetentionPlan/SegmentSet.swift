/// Some of a layer's segments, by number.
package struct SegmentSet: Equatable, Sendable {
    /// Bit n is segment n.
    var bits: UInt64 = 0

    package init() {}

    init(bits: UInt64) { self.bits = bits }

    package init(_ segments: some Sequence<Int>) {
        for segment in segments { insert(segment) }
    }

    package var isEmpty: Bool { bits == 0 }
    package var count: Int { bits.nonzeroBitCount }
    /// In ascending order.
    package var segments: [Int] { (0..<bits.bitWidth - bits.leadingZeroBitCount).filter(contains) }

    package func contains(_ segment: Int) -> Bool { bits & (1 << segment) != 0 }

    package mutating func insert(_ segment: Int) {
        precondition((0..<RetainedLayer.maxSegments).contains(segment))
        bits |= 1 << segment
    }

    package func subtracting(_ other: SegmentSet) -> SegmentSet { SegmentSet(bits: bits & ~other.bits) }

    /// The segments of this set that are in fewer than `copies` of the others. `copies` is 1 or 2.
    func lacking(_ copies: Int, in others: some Sequence<SegmentSet>) -> SegmentSet {
        var once: UInt64 = 0
        var twice: UInt64 = 0
        for other in others {
            twice |= once & other.bits
            once |= other.bits
        }
        return SegmentSet(bits: bits & ~(copies == 1 ? once : twice))
    }
}

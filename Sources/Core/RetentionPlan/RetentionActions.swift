import ChunkCore

/// What a holder does next. It evicts before it downloads.
package struct RetentionActions: Sendable {
    package struct Download: Equatable, Sendable {
        package let layer: WireID
        package let segment: Int
        /// The mean size of the layer's segments.
        package let bytes: UInt64
        /// The holders that have the segment. If there are none, only nodes that use the layer may have it.
        package let sources: [NodeName]

        /// Whether the rate of repair applies. It does not to a segment's first copy.
        package var isRepair: Bool { !sources.isEmpty }
    }

    /// Images to remove: the cluster has no room for them, this holder exceeds its budget, or others have confirmed all
    /// copies of its segments.
    package var evict: Set<WireID> = []
    /// Images that were evicted, and are admitted again.
    package var open: Set<WireID> = []
    /// Images to remove and open again, so that this holder gives up its part of `thinned`.
    package var reopen: Set<WireID> = []
    package var thinned: Set<WireID> = []
    /// Layers that this holder may delete, because other holders have confirmed the copies of its segments.
    package var surplus: Set<WireID> = []
    /// Segments with the fewest copies come first. Each fits into the budget. If not all do, later plans make room as
    /// the others arrive.
    package var downloads: [Download] = []
    /// Whether a holder is giving up second copies, which takes an exchange of inventories for each step.
    package var isThinning = false
    /// Whether this holder is draining, and others have all of its share that they can take.
    package var isHandedOver = false
}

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

    /// Layers to delete as a whole: the cluster has no room for them, or this holder exceeds its budget.
    package var evict: [WireID] = []
    /// Layers that this holder may delete, because other holders have confirmed all copies of its segments.
    package var surplus: Set<WireID> = []
    /// Segments with the fewest copies come first. Together they fit into the budget.
    package var downloads: [Download] = []
    /// Whether this holder is draining, and others have all of its share that they can take.
    package var isHandedOver = false
}

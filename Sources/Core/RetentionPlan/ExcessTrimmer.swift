import ChunkCore

/// Brings a holder back into its budget when its own use has left more of some layers than its share. The gate cannot
/// drop a part of a layer, so their images are removed, and the share is copied again. A value without a clock.
package struct ExcessTrimmer: Sendable {
    package struct Layer: Sendable {
        let id: WireID
        let images: [Digest]
        /// The bytes beyond the share.
        let excess: UInt64

        package init(id: WireID, images: [Digest], excess: UInt64) {
            (self.id, self.images, self.excess) = (id, images, excess)
        }
    }

    /// Time above the budget in which holders can take turns, so that no last copy is lost.
    package static let timeout: Duration = .seconds(120)

    /// The images to remove, and the layers that go with them.
    package private(set) var images: Set<Digest> = []
    package private(set) var layers: Set<WireID> = []
    /// Whether they must go even if their share has no other copy.
    package private(set) var isOverdue: Bool = false
    private var exceededAt: Duration?

    package init() {}

    /// Chooses enough to free `overrun`, or all excess on a full disk. Layers whose share has another copy come first,
    /// and then those that free the most per image.
    package mutating func choose(
        among all: [Layer], overrun: UInt64, isDiskFull: Bool, now: Duration, hasOtherCopy: (WireID) -> Bool
    ) {
        exceededAt = overrun > 0 ? exceededAt ?? now : nil
        isOverdue = exceededAt.map { $0 + Self.timeout <= now } ?? false
        (images, layers) = ([], [])
        guard overrun > 0 || isDiskFull else { return }
        let ranked: [(layer: Layer, rank: (Int, UInt64, WireID))] = all.filter { $0.excess > 0 }.map {
            ($0, (hasOtherCopy($0.id) ? 1 : 0, $0.excess / UInt64(max(1, $0.images.count)), $0.id))
        }
        var left: UInt64 = overrun > 0 ? overrun : .max
        for (layer, _) in ranked.sorted(by: { $0.rank > $1.rank }) where left > 0 {
            images.formUnion(layer.images)
            left -= min(left, layer.excess)
        }
        layers = Set(all.filter { images.isSuperset(of: $0.images) }.map(\.id))
    }
}

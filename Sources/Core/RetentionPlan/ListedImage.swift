import ChunkCore

/// An image in a holder's list, as far as the limits of that list need to know it.
package struct ListedImage {
    package enum State {
        case open
        /// It is about to be opened, or waits for its index. It displaces no open image yet.
        case awaited
        /// It has failed or was evicted, and is forgotten first.
        case closed
    }

    let manifest: Digest
    let repository: String
    let lastUsed: UInt64
    let layers: [WireID]
    let state: State

    package init(manifest: Digest, repository: String, lastUsed: UInt64, layers: [WireID], state: State) {
        self.manifest = manifest
        self.repository = repository
        self.lastUsed = lastUsed
        self.layers = layers
        self.state = state
    }

    /// The images beyond the limit, or beyond an inventory's layers. Up to `limit` awaited ones stay besides.
    package static func overflow(of images: [ListedImage], limit: Int) -> [Digest] {
        var times = images.map { Double($0.lastUsed) }
        func bestFirst() -> [Int] {
            func rank(_ index: Int) -> (Int, Double, Digest) {
                (images[index].state == .closed ? 1 : 0, -times[index], images[index].manifest)
            }
            return images.indices.sorted { rank($0) < rank($1) }
        }
        var newer: [String: Double] = [:]
        for index in bestFirst() {
            times[index] -= Admission.floodPenaltySeconds * newer[images[index].repository, default: 0] / Double(limit)
            newer[images[index].repository, default: 0] += 1
        }
        func beyondLimits(_ order: [Int]) -> [Int] {
            var count = 0
            var layers: Set<WireID> = []
            return order.filter { index in
                let new = images[index].layers.filter { !layers.contains($0) }
                guard count < limit, layers.count + new.count <= Inventory.maxLayers else { return true }
                count += 1
                layers.formUnion(new)
                return false
            }
        }
        let order = bestFirst()
        let awaited = beyondLimits(order).filter { images[$0].state == .awaited }
        return (awaited + beyondLimits(order.filter { images[$0].state != .awaited })).map { images[$0].manifest }
    }
}

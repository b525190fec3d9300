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
    let image: RetainedImage
    let state: State

    package init(manifest: Digest, image: RetainedImage, state: State) {
        self.manifest = manifest
        self.image = image
        self.state = state
    }

    /// The images beyond the limit, or beyond an inventory's layers. Up to `limit` awaited ones stay besides.
    package static func overflow(of listed: [ListedImage], limit: Int) -> [Digest] {
        let images: [RetainedImage] = listed.map(\.image)
        if images.count <= limit, Set(images.flatMap(\.layers)).count <= Inventory.maxLayers { return [] }
        let isOutdated = Ranking.outdated(images, successors: listed.indices.filter { listed[$0].state == .open })
        func group(_ index: Int) -> Int { listed[index].state == .closed ? 2 : isOutdated[index] ? 1 : 0 }
        func beyondLimits(_ order: [Int]) -> [Int] {
            var shares = Shares(of: [Double(limit), Double(Inventory.maxLayers)])
            var count = 0
            var layers: Set<WireID> = []
            var beyond: [Int] = []
            for number in 0...2 {
                var waiting: [Int] = order.filter { group($0) == number }
                // Only current images have a claim to a share.
                for round in number == 0 ? Shares.Round.allCases : [.rest] {
                    waiting = waiting.filter { index in
                        let new = Set(images[index].layers).subtracting(layers)
                        guard shares.allows(images[index], [1, Double(new.count)], in: round) else { return true }
                        if count < limit, layers.count + new.count <= Inventory.maxLayers {
                            count += 1
                            layers.formUnion(new)
                            shares.charge(images[index], [1, Double(new.count)])
                        } else {
                            beyond.append(index)
                        }
                        return false
                    }
                }
            }
            return beyond
        }
        let order: [Int] = Ranking.byUse(images)
        let awaited: [Int] = beyondLimits(order).filter { listed[$0].state == .awaited }
        return (awaited + beyondLimits(order.filter { listed[$0].state != .awaited })).map { listed[$0].manifest }
    }
}

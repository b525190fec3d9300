import ChunkCore

/// All holders and their inventories, as one holder sees them when it makes a plan.
struct HolderView {
    /// Ordered by name, like the sites of the placement.
    let holders: [HolderRoster.Peer]
    /// The index of the holder that plans.
    let own: Int

    init(own holder: RetentionHolder, inventory: Inventory, peers: [HolderRoster.Peer], now: Duration) {
        var holders = peers
        own = peers.count { $0.holder.name < holder.name }
        holders.insert(HolderRoster.Peer(holder: holder, inventory: inventory, heardAt: now, isPresent: true), at: own)
        self.holders = holders
    }

    /// Whether every holder has answered, or had the time to.
    var isComplete: Bool { !holders.contains { $0.isNew } }

    var sites: [Assignment.Site] {
        holders.map {
            let capacity = $0.inventory?.isDraining == true ? 0 : $0.inventory?.budget ?? $0.holder.budget
            return Assignment.Site(holder: $0.holder, capacity: capacity, isOpen: $0.isPresent || $0.isNew)
        }
    }

    var candidates: (layers: [Candidate], images: [CandidateImage]) {
        let (layers, positions) = self.layers
        var images: [CandidateImage] = []
        var places: [WireID: Int] = [:]
        for (site, peer) in holders.enumerated() {
            for var image in peer.inventory?.images ?? [] {
                if !peer.isPresent { (image.supply, image.isInUse) = (.absent, false) }
                let place = places[image.id] ?? images.count
                if place == images.count {
                    places[image.id] = place
                    images.append(CandidateImage(image: image, layers: image.layers.compactMap { positions[$0] }))
                } else if image.layers != images[place].image.layers {
                    let known = Set(images[place].layers)
                    images[place].layers += image.layers.compactMap { positions[$0] }.filter { !known.contains($0) }
                }
                images[place].image.merge(image)
                if image.isOpen { images[place].sites.insert(site) }
            }
        }
        // An inventory at its limit of images has layers that belong to none.
        let covered = Set(images.flatMap(\.layers))
        for (index, layer) in layers.map(\.layer).enumerated() where !covered.contains(index) {
            let image = RetainedImage(
                id: layer.id, repository: layer.repository, lastUsed: layer.lastUsed, layers: [layer.id])
            images.append(CandidateImage(image: image, layers: [index], sites: Set(holders.indices)))
        }
        for index in images.indices {
            images[index].isComplete = images[index].layers.allSatisfy { layers[$0].isComplete }
        }
        return (layers, images)
    }

    /// The layers that some holder may pull, with their latest use. A holder that does not list a layer
    /// yet is eligible: otherwise the first holder to hear of a layer would download all of it.
    private var layers: (all: [Candidate], positions: [WireID: Int]) {
        let open = sites.enumerated().filter { $0.element.capacity > 0 }.map(\.offset)
        var positions: [WireID: Int] = [:]
        var candidates: [Candidate] = []
        var refusals: [(id: WireID, holder: Int)] = []
        for index in [own] + holders.indices.filter({ $0 != own }) {
            for holding in holders[index].inventory?.holdings ?? [] {
                let layer = holding.layer
                if holding.isRefused {
                    refusals.append((layer.id, index))
                    continue
                }
                let position = positions[layer.id] ?? candidates.count
                if position == candidates.count {
                    positions[layer.id] = position
                    candidates.append(
                        Candidate(
                            layer: layer, eligible: open, held: Array(repeating: SegmentSet(), count: holders.count)))
                }
                let known = candidates[position].layer
                guard layer.isCutLike(known) else {
                    refusals.append((layer.id, index))
                    continue
                }
                candidates[position].held[index] = holding.held
                if holding.verdict == .oneCopy { candidates[position].hadOneCopy = true }
                if (layer.lastUsed, layer.repository) > (known.lastUsed, known.repository) {
                    candidates[position].layer = layer
                }
            }
        }
        for refusal in refusals {
            if let position = positions[refusal.id] { candidates[position].eligible.removeAll { $0 == refusal.holder } }
        }
        return (candidates, positions)
    }

    /// The present holders that have a segment.
    func sources(of segment: Int, in candidate: Candidate) -> [NodeName] {
        holders.indices.filter { holders[$0].isPresent && candidate.held[$0].contains(segment) }
            .map { holders[$0].holder.name }
    }

    /// Whether each of this holder's segments has so many copies on other holders that are present and stay.
    func isCovered(_ candidate: Candidate, copies: Int, by isCounted: (Int) -> Bool = { _ in true }) -> Bool {
        let held = candidate.held[own]
        let others = candidate.eligible.lazy.filter {
            $0 != own && candidate.held[$0].bits & held.bits != 0 && holders[$0].isPresent
        }
        // `isCounted` is expensive, and rarely matters.
        return held.lacking(copies, in: others.map { candidate.held[$0] }).isEmpty
            && held.lacking(copies, in: Array(others).filter(isCounted).map { candidate.held[$0] }).isEmpty
    }
}

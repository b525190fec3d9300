import ChunkCore

/// Which images are retained, which holders download the copies that are missing, and what makes room for them.
///
/// All holders that see the same inventories compute the same placement. The rules are part of the protocol
/// (docs/internals/formats/cluster.md, "Holders").
struct Placement {
    struct Ranked {
        let candidate: CandidateImage
        /// Whether it outranks the second copies of other images.
        let isCurrent: Bool
        var isAdmitted: Bool
        /// Whether it is not admitted, but stays until its room is needed.
        var isSpared = false
    }

    let candidates: [Candidate]
    /// Beginning with the image that is evicted last.
    private(set) var images: [Ranked]
    /// One per candidate.
    private(set) var verdicts: [Verdict]
    private(set) var assignment: Assignment
    private(set) var thinning = Thinning()

    /// Per candidate, the number of admitted images that have it.
    private var users: [Int]
    private var isPlaced: [Bool] = []
    private var sites: [Assignment.Site] { assignment.sites }

    /// What gives way to the first copies of current images, when the free room is on the wrong holders.
    private enum Pressure { case none, missingCopies, existingCopies }

    init(_ view: HolderView) {
        let (candidates, listed) = view.candidates
        let admission = Admission.decide(candidates, listed, capacities: view.sites.map(\.capacity))
        self.init(view, candidates, listed, admission, .none)
        for pressure in [Pressure.missingCopies, .existingCopies] {
            guard zip(admission.decisions, images).contains(where: { $0.isCurrent && $0.isAdmitted && !$1.isAdmitted })
            else { break }
            self = Placement(view, candidates, listed, admission, pressure)
        }
    }

    private init(
        _ view: HolderView, _ candidates: [Candidate], _ listed: [CandidateImage], _ admission: Admission,
        _ pressure: Pressure
    ) {
        let sites = view.sites
        self.candidates = candidates
        verdicts = admission.verdicts
        images = admission.decisions.map {
            Ranked(candidate: listed[$0.image], isCurrent: $0.isCurrent, isAdmitted: $0.isAdmitted)
        }
        assignment = Assignment(sites: sites, candidates: candidates, verdicts: verdicts)
        users = Array(repeating: 0, count: candidates.count)
        for image in images where image.isAdmitted { for layer in image.candidate.layers { users[layer] += 1 } }
        if pressure != .none {
            for rank in images.indices where images[rank].isAdmitted && !images[rank].isCurrent { evict(rank) }
            verdicts = verdicts.map { $0 == .twoCopies ? .oneCopy : $0 }
        }
        let wanted: [Verdict] = verdicts
        thinning = Thinning(
            images.map(\.candidate), verdicts: verdicts, needsStep: pressure == .existingCopies, &assignment)
        placeAll()
        // Holders must agree whether or not they have seen the evictions happen.
        if verdicts != wanted, thinning.steps.isEmpty {
            assignment = Assignment(sites: sites, candidates: candidates, verdicts: verdicts)
            placeAll()
        }
        spareWhatFits()
    }

    private mutating func placeAll() {
        isPlaced = Array(repeating: false, count: candidates.count)
        for rank in images.indices where images[rank].isAdmitted {
            let layers = images[rank].candidate.layers.filter { !isPlaced[$0] && verdicts[$0].copies > 0 }
            for layer in layers { isPlaced[layer] = true }
            place(layers.filter { !candidates[$0].lacking(verdicts[$0].copies).isEmpty }, of: rank)
            if !images[rank].isAdmitted { for layer in layers { isPlaced[layer] = false } }
        }
    }

    /// Admission does not ensure that an image can be placed: the free room may be on too few holders.
    private mutating func place(_ layers: [Int], of rank: Int) {
        // Room is about to become free.
        if !thinning.steps.isEmpty { return placeWhatFits(layers) }
        if placeEvicting(layers, of: rank, mayEvictCurrent: false) { return }
        // A holder that is away may bring room.
        if layers.contains(where: { candidates[$0].eligible.contains { !sites[$0].isOpen } }) {
            return placeWhatFits(layers)
        }
        for layer in layers { verdicts[layer] = .oneCopy }
        if placeEvicting(layers, of: rank, mayEvictCurrent: true) || images[rank].candidate.isComplete { return }
        evict(rank)
    }

    private mutating func placeWhatFits(_ layers: [Int]) {
        for layer in layers { _ = assignment.place(layer, copies: verdicts[layer].copies) }
    }

    /// Places all of an image's layers, if necessary at the cost of lower images. Changes nothing if that is not enough.
    private mutating func placeEvicting(_ layers: [Int], of rank: Int, mayEvictCurrent: Bool) -> Bool {
        var original: Placement?
        var lowest = images.count
        while true {
            var full: Set<Int> = []
            for layer in layers { full.formUnion(assignment.place(layer, copies: verdicts[layer].copies)) }
            if full.isEmpty { return true }
            for layer in layers { assignment.reset(layer) }
            let victim = (rank + 1..<lowest).last {
                (mayEvictCurrent || !images[$0].isCurrent) && takesRoom($0, on: full)
            }
            guard let victim else {
                if let original { self = original }
                return false
            }
            original = original ?? self
            evict(victim)
            lowest = victim
        }
    }

    /// Whether an image has data on these sites that no image above it needs.
    private func takesRoom(_ rank: Int, on sites: Set<Int>) -> Bool {
        images[rank].isAdmitted
            && images[rank].candidate.layers.contains { layer in
                !isPlaced[layer] && sites.contains { !candidates[layer].held[$0].isEmpty }
            }
    }

    private mutating func evict(_ rank: Int) {
        images[rank].isAdmitted = false
        for layer in images[rank].candidate.layers {
            users[layer] -= 1
            guard users[layer] == 0, verdicts[layer].copies > 0 else { continue }
            verdicts[layer] = .budgetFull
            assignment.release(layer)
        }
    }

    /// Lets images that are not admitted stay until other data has arrived, since an offer alone proves nothing.
    private mutating func spareWhatFits() {
        var loads = [UInt64](repeating: 0, count: sites.count)
        var isCounted: [Bool] = verdicts.map { $0.copies > 0 }
        for (candidate, counts) in zip(candidates, isCounted) where counts {
            for site in sites.indices { loads[site] += candidate.bytes(candidate.held[site]) }
        }
        let reserved: [UInt64] = nextSegments()
        let staying: [Int] = sites.indices.filter { sites[$0].capacity > 0 }
        for rank in images.indices where !images[rank].isAdmitted {
            let image: CandidateImage = images[rank].candidate
            let layers: [Int] = image.layers.filter { !isCounted[$0] }
            // A part is worth keeping only if it is all that is left.
            guard image.isComplete || !image.isAvailable else { continue }
            let bytes: [UInt64] = sites.indices.map { site in
                layers.reduce(0) { $0 + candidates[$1].bytes(candidates[$1].held[site]) }
            }
            let stored: Double = staying.reduce(0) { $0 + Double(loads[$1] + bytes[$1]) }
            guard image.isComplete || bytes.contains(where: { $0 > 0 }),
                images[rank].isCurrent || stored <= assignment.fullBytes,
                staying.allSatisfy({ bytes[$0] == 0 || loads[$0] + bytes[$0] + reserved[$0] <= sites[$0].capacity })
            else { continue }
            images[rank].isSpared = true
            for site in sites.indices { loads[site] += bytes[site] }
            for layer in layers { isCounted[layer] = true }
        }
    }

    /// Per site, the size of the largest segment that it is to download and that some node has.
    private func nextSegments() -> [UInt64] {
        var sizes = [UInt64](repeating: 0, count: sites.count)
        for image in images
        where image.isAdmitted && (image.candidate.isComplete || image.candidate.image.supply >= .whole) {
            for layer in image.candidate.layers {
                for site in sites.indices where assignment.shares[layer][site] != candidates[layer].held[site] {
                    sizes[site] = max(sizes[site], candidates[layer].layer.segmentBytes)
                }
            }
        }
        return sizes
    }
}

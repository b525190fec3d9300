import ChunkCore

/// Decides which images fit into the budgets, and which of their layers get a second copy
/// (docs/internals/formats/cluster.md, "Which images are retained").
struct Admission {
    struct Decision {
        /// The index of the image.
        let image: Int
        let isAdmitted: Bool
        /// Whether it outranks the second copies of other images.
        let isCurrent: Bool
    }

    /// An eighth of an inventory stays free for new layers.
    static let maxLayers = Inventory.maxLayers / 8 * 7
    /// The part of the budgets that is filled. The rest absorbs uneven shares, and new data until room is made for it.
    static let fill = 0.9
    /// The part that stays free besides when a layer gets its second copy back, so that it does not soon lose it again.
    private static let margin = 0.1

    /// One per candidate.
    private(set) var verdicts: [Verdict]
    /// Beginning with the image that is evicted last.
    private(set) var decisions: [Decision] = []

    private let candidates: [Candidate]
    private let images: [CandidateImage]
    private let capacities: [UInt64]
    private var room: Room
    private var shares: Shares
    /// Per candidate, what each holder was charged for it.
    private var charges: [[Double]]
    private var layerCount = 0
    /// The members whose current images exceed their share.
    private var flooders: Set<UInt64> = []

    static func decide(_ candidates: [Candidate], _ images: [CandidateImage], capacities: [UInt64]) -> Admission {
        let available: [Int] = images.indices.filter { images[$0].isAvailable }
        let first = Admission(candidates, images, capacities, successors: available, distrusted: [])
        // An image that is refused must not supersede others, and neither must a member's flood.
        let refused = Set(first.decisions.filter { $0.isCurrent && !$0.isAdmitted }.map(\.image))
        if refused.isEmpty, first.flooders.isEmpty { return first }
        return Admission(
            candidates, images, capacities, successors: available.filter { !refused.contains($0) },
            distrusted: first.flooders)
    }

    private init(
        _ candidates: [Candidate], _ images: [CandidateImage], _ capacities: [UInt64], successors: [Int],
        distrusted: Set<UInt64>
    ) {
        (self.candidates, self.images, self.capacities) = (candidates, images, capacities)
        verdicts = candidates.map { $0.eligible.isEmpty ? .noHolder : .budgetFull }
        charges = Array(repeating: [], count: candidates.count)
        room = Room(capacities)
        shares = Shares(of: [room.total, Double(Self.maxLayers)])
        let retained: [RetainedImage] = images.map(\.image)
        let isOutdated: [Bool] = Ranking.outdated(retained, successors: successors, distrusted: distrusted)
        let order: [Int] = Ranking.byUse(retained)
        let current: [Int] = order.filter { images[$0].isAvailable && !isOutdated[$0] }

        admitFairly(current.filter { retained[$0].supply != .stable }, isCurrent: true)
        admitFairly(current.filter { retained[$0].supply == .stable }, isCurrent: true)
        addSecondCopies()
        flooders = shares.exceeded
        admitFairly(order.filter { images[$0].isAvailable && isOutdated[$0] }, isCurrent: false)
        admitFairly(order.filter { !images[$0].isAvailable }, isCurrent: false)
        addSecondCopies()
    }

    private mutating func admitFairly(_ order: [Int], isCurrent: Bool) {
        var waiting: [Int] = order
        for round in Shares.Round.allCases {
            waiting = waiting.filter { index in
                let new: [Int] = images[index].layers.filter { verdicts[$0].copies == 0 && verdicts[$0] != .noHolder }
                let cost: Shares.Cost = [new.reduce(0) { $0 + Double(candidates[$1].layer.bytes) }, Double(new.count)]
                guard shares.allows(images[index].image, cost, in: round) else { return true }
                // What no node has and no holder has open cannot come back.
                let mayExist: Bool = images[index].isAvailable || !images[index].sites.isEmpty
                let isAdmitted: Bool = mayExist && admit(new, isCurrent: isCurrent)
                if isAdmitted { shares.charge(images[index].image, cost) }
                if !isAdmitted, !wouldFitAlone(images[index].layers) {
                    for layer in new { verdicts[layer] = .tooLarge }
                }
                decisions.append(Decision(image: index, isAdmitted: isAdmitted, isCurrent: isCurrent))
                return false
            }
        }
    }

    /// Admits all of these layers, or changes nothing.
    private mutating func admit(_ layers: [Int], isCurrent: Bool) -> Bool {
        guard layerCount + layers.count <= Self.maxLayers else { return false }
        var left: Room = room
        var taken: [(layer: Int, verdict: Verdict, charges: [Double])] = []
        for layer in layers {
            let candidate: Candidate = candidates[layer]
            let verdict: Verdict = judge(candidate, in: left, isCurrent: isCurrent)
            guard verdict.copies > 0 else { return false }
            taken.append((layer, verdict, left.charge(candidate, copies: verdict.copies)))
        }
        room = left
        layerCount += layers.count
        for item in taken { (verdicts[item.layer], charges[item.layer]) = (item.verdict, item.charges) }
        return true
    }

    /// The layers of current images get their second copies in a later step. It is not worth the traffic to take them
    /// from other images, so those have both or go.
    private func judge(_ candidate: Candidate, in room: Room, isCurrent: Bool) -> Verdict {
        guard room.fits(candidate, copies: 1) else { return .budgetFull }
        if isCurrent || candidate.isSingle { return .oneCopy }
        if room.fits(candidate, copies: 2) { return .twoCopies }
        return room.isUnmatched(for: candidate) || !Room(capacities).fits(candidate, copies: 2) ? .oneCopy : .budgetFull
    }

    private func wouldFitAlone(_ layers: [Int]) -> Bool {
        var empty = Room(capacities)
        for layer in layers where !candidates[layer].eligible.isEmpty {
            guard empty.fits(candidates[layer], copies: 1) else { return false }
            _ = empty.charge(candidates[layer], copies: 1)
        }
        return layers.count <= Self.maxLayers
    }

    /// Second copies that exist come first, so that they never make room for other second copies.
    private mutating func addSecondCopies() {
        var seen: Set<Int> = []
        let layers: [Int] = decisions.filter(\.isAdmitted).flatMap { images[$0.image].layers }.filter {
            verdicts[$0] == .oneCopy && seen.insert($0).inserted
        }
        let existing = Set(layers.filter { candidates[$0].hasDuplicates && !candidates[$0].isSingle })
        let margin: Double = capacities.reduce(0) { $0 + Double($1) } * Self.margin
        for layer in layers.filter(existing.contains) + layers.filter({ !existing.contains($0) }) {
            let candidate: Candidate = candidates[layer]
            var left: Room = room
            left.refund(charges[layer])
            guard left.fits(candidate, copies: 2) else { continue }
            let charged: [Double] = left.charge(candidate, copies: 2)
            if candidate.isSingle, left.total < margin { continue }
            (room, verdicts[layer], charges[layer]) = (left, .twoCopies, charged)
        }
    }
}

/// The bytes that each holder has left, if layers were spread evenly.
private struct Room {
    private let capacities: [UInt64]
    private var free: [Double]

    init(_ capacities: [UInt64]) {
        self.capacities = capacities
        free = capacities.map { Double($0) * Admission.fill }
    }

    var total: Double { free.reduce(0, +) }

    /// A holder takes only whole segments, and none twice.
    func fits(_ candidate: Candidate, copies: Int) -> Bool {
        let size = Double(candidate.layer.bytes)
        let usable: Double = candidate.eligible.reduce(0) { sum, holder in
            sum
                + min(
                    free[holder], size, Double(capacities[holder] - capacities[holder] % candidate.layer.segmentBytes))
        }
        return usable >= Double(copies) * size
    }

    /// Whether one holder has room for the layer that the others cannot match.
    func isUnmatched(for candidate: Candidate) -> Bool {
        let rooms: [Double] = candidate.eligible.map { free[$0] }
        return 2 * (rooms.max() ?? 0) - rooms.reduce(0, +) >= Double(candidate.layer.bytes)
    }

    /// Holders are charged in proportion to their free bytes, but none for more than one copy. Returns the amounts.
    mutating func charge(_ candidate: Candidate, copies: Int) -> [Double] {
        var charges = [Double](repeating: 0, count: free.count)
        guard let largest = candidate.eligible.max(by: { free[$0] < free[$1] }) else { return charges }
        let size = Double(candidate.layer.bytes)
        let total: Double = size * Double(copies)
        let others: Double = candidate.eligible.reduce(0) { $0 + ($1 == largest ? 0 : free[$1]) }
        let largestShare: Double = min(size, total * free[largest] / max(free[largest] + others, 1))
        for holder in candidate.eligible {
            let amount: Double =
                holder == largest ? largestShare : (total - largestShare) * free[holder] / max(others, 1)
            charges[holder] = min(amount, free[holder])
            free[holder] -= charges[holder]
        }
        return charges
    }

    mutating func refund(_ charges: [Double]) {
        for (holder, amount) in charges.enumerated() { free[holder] += amount }
    }
}

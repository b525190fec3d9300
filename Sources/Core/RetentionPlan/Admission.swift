import ChunkCore

/// Whether the cluster retains a layer. The raw value is part of the inventory.
enum Verdict: UInt8, Sendable {
    /// No holder that stays may pull the layer.
    case noHolder = 0
    case oneCopy = 1
    case twoCopies = 2
    case tooLarge = 3
    case budgetFull = 4

    var copies: Int { self == .twoCopies ? 2 : self == .oneCopy ? 1 : 0 }
}

/// A layer that some holder lists.
struct Candidate {
    var layer: RetainedLayer
    /// The holders that may keep it, as indices.
    var eligible: [Int]
    /// The segments of each holder, including holders that are draining or away.
    var held: [SegmentSet]

    /// The segments with fewer copies than that on eligible holders.
    func lacking(_ copies: Int) -> SegmentSet { layer.allSegments.lacking(copies, in: eligible.lazy.map { held[$0] }) }
}

/// Decides which layers fit into the budgets. The others are evicted as a whole.
enum Admission {
    /// A layer counts as this much older if newer layers of its repository fill the cluster, and proportionally less
    /// for a part of it. So a flood of builds evicts its own older builds first, yet an unused repository ages out.
    static let floodPenaltySeconds: Double = 7 * 86_400
    /// An eighth of an inventory stays free for new layers.
    static let maxLayers = Inventory.maxLayers / 8 * 7
    /// The part of the budgets that is filled. The rest absorbs uneven shares, and the share of a lost holder.
    static let fill = 0.9

    /// One verdict per candidate. The candidates are in the order of `prioritized`.
    static func verdicts(for candidates: [Candidate], capacities: [UInt64]) -> [Verdict] {
        var free = capacities.map { Double($0) * fill }
        var layers = 0
        return candidates.map { candidate in
            let verdict = layers < maxLayers ? admit(candidate, capacities: capacities, free: &free) : .budgetFull
            if verdict.copies > 0 { layers += 1 }
            return verdict
        }
    }

    /// The candidates, beginning with the one that is evicted last.
    static func prioritized(_ candidates: [Candidate], capacities: [UInt64]) -> [Candidate] {
        let layers = candidates.map(\.layer)
        let capacity = capacities.reduce(0) { $0 + Double($1) } / 2
        var times = layers.map { Double($0.lastUsed) }
        func newestFirst() -> [Int] {
            layers.indices.sorted { (times[$1], layers[$0].id) < (times[$0], layers[$1].id) }
        }
        var repositories: [UInt64: (time: UInt64, newerBytes: Double, bytes: Double)] = [:]
        for index in newestFirst() {
            let layer = layers[index]
            var use = repositories[layer.repository] ?? (layer.lastUsed, 0, 0)
            // The layers of one image do not count against each other.
            if layer.lastUsed != use.time { use.newerBytes = use.bytes }
            use.time = layer.lastUsed
            use.bytes += Double(layer.bytes)
            repositories[layer.repository] = use
            times[index] -= floodPenaltySeconds * use.newerBytes / max(capacity, 1)
        }
        return newestFirst().map { candidates[$0] }
    }

    private static func admit(_ candidate: Candidate, capacities: [UInt64], free: inout [Double]) -> Verdict {
        guard let largest = candidate.eligible.max(by: { free[$0] < free[$1] }) else { return .noHolder }
        let size = Double(candidate.layer.bytes)
        func fits(_ copies: Double, into room: [Double]) -> Bool {
            candidate.eligible.reduce(0) { $0 + min(room[$1], size) } >= copies * size
        }
        let empty = capacities.map { min(Double($0) * fill, Double($0 - $0 % candidate.layer.segmentBytes)) }
        guard fits(1, into: empty) else { return .tooLarge }
        let others = candidate.eligible.reduce(0) { $0 + ($1 == largest ? 0 : free[$1]) }
        let verdict: Verdict
        if fits(2, into: empty), fits(2, into: free) {
            verdict = .twoCopies
        } else if fits(1, into: free), !fits(2, into: empty) || free[largest] - others >= size {
            // Two copies would never fit, or one holder has room that the others cannot match.
            verdict = .oneCopy
        } else {
            return .budgetFull
        }
        // Holders are charged in proportion to their free bytes, but none for more than one copy.
        let total = size * Double(verdict.copies)
        let largestShare = min(size, total * free[largest] / (free[largest] + others))
        for holder in candidate.eligible {
            free[holder] -= holder == largest ? largestShare : (total - largestShare) * free[holder] / max(others, 1)
        }
        return verdict
    }
}

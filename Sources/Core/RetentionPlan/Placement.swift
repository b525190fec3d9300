import ChunkCore
import Gossip

/// Which layers are retained, and which holders download the copies that are missing. Copies that exist never move.
///
/// All holders that see the same inventories compute the same placement, and its downloads do not change it. The rules
/// are part of the protocol (docs/internals/formats/placement.md).
struct Placement {
    struct Site {
        let holder: RetentionHolder
        /// The bytes that it can use now.
        let capacity: UInt64
        /// Whether it takes new copies.
        let isOpen: Bool
    }

    /// Beginning with the layer that is evicted last.
    let candidates: [Candidate]
    /// One per candidate.
    private(set) var verdicts: [Verdict]
    /// Per candidate and site, the segments that it has or downloads.
    private(set) var shares: [[SegmentSet]] = []

    private let sites: [Site]
    private let hashes: [UInt64]
    private let weights: [Double]
    /// The bytes of each site's shares of retained layers.
    private var loads: [UInt64] = []

    /// `sites` are ordered by name.
    init(sites: [Site], candidates: [Candidate]) {
        self.sites = sites
        self.candidates = Admission.prioritized(candidates, capacities: sites.map(\.capacity))
        verdicts = Admission.verdicts(for: self.candidates, capacities: sites.map(\.capacity))
        hashes = sites.map { Rendezvous.hash(of: $0.holder.name) }
        weights = sites.map { Double(max($0.holder.budget, 1)) }
        let admitted = verdicts
        placeAll()
        // Holders must agree whether or not they have seen the evictions happen.
        if verdicts != admitted { placeAll() }
    }

    private mutating func placeAll() {
        shares = candidates.map(\.held)
        loads = Array(repeating: 0, count: sites.count)
        for index in candidates.indices where verdicts[index].copies > 0 {
            for site in sites.indices { loads[site] += heldBytes(index, site) }
        }
        for index in candidates.indices where verdicts[index].copies > 0 {
            let candidate = candidates[index]
            guard !candidate.lacking(verdicts[index].copies).isEmpty, !placeEvicting(index) else { continue }
            // One copy is worth keeping, and a holder that is away may bring room. A fragment is not.
            if candidate.layer.allSegments.lacking(1, in: candidate.held).isEmpty
                || candidate.eligible.contains(where: { !sites[$0].isOpen })
            {
                _ = place(index, copies: 1)
                _ = place(index, copies: verdicts[index].copies)
            } else {
                evict(index)
            }
        }
    }

    /// Places a layer, if necessary at the cost of lower ones. Changes nothing if that is not enough. Admission does
    /// not prevent this case: the free room may be on too few holders.
    private mutating func placeEvicting(_ index: Int) -> Bool {
        let original = loads
        var victims: [Int] = []
        while true {
            let before = loads
            let full = place(index, copies: verdicts[index].copies)
            if full.isEmpty { break }
            shares[index] = candidates[index].held
            let victim = (index + 1..<(victims.last ?? candidates.count)).last { lower in
                verdicts[lower].copies > 0 && full.contains { !candidates[lower].held[$0].isEmpty }
            }
            guard let victim else {
                loads = original
                return false
            }
            loads = sites.indices.map { before[$0] - heldBytes(victim, $0) }
            victims.append(victim)
        }
        for victim in victims { verdicts[victim] = .budgetFull }
        return true
    }

    /// Assigns the missing copies that fit. Returns the sites that could have taken the others, but are full.
    private mutating func place(_ index: Int, copies: Int) -> Set<Int> {
        let candidate = candidates[index]
        let size = candidate.layer.segmentBytes
        var full: Set<Int> = []
        var missing = candidate.lacking(copies).count
        for segment in candidate.lacking(copies).segments {
            let key = Rendezvous.key(candidate.layer.id, segment: UInt64(segment))
            var keepers = candidate.eligible.filter { shares[index][$0].contains(segment) }
            while keepers.count < copies {
                let open = candidate.eligible.filter { sites[$0].isOpen && !keepers.contains($0) }
                var choices = open.filter { room($0, size) > 0 }
                // If the others have room for only one copy of the rest, the emptiest holder must take the second.
                if copies == 2, keepers.isEmpty, let largest = choices.max(by: { room($0, size) < room($1, size) }),
                    choices.reduce(0, { $0 + ($1 == largest ? 0 : room($1, size)) }) <= missing
                {
                    choices = [largest]
                }
                guard let site = best(of: choices, key: key, beside: keepers.first) else {
                    full.formUnion(open)
                    break
                }
                keepers.append(site)
                shares[index][site].insert(segment)
                loads[site] += size
            }
            missing -= 1
        }
        return full
    }

    /// The nearest site outside the zone of the other copy, or else the nearest.
    private func best(of choices: [Int], key: UInt64, beside other: Int?) -> Int? {
        let zone = other.map { sites[$0].holder.zone } ?? ""
        let elsewhere = zone.isEmpty ? [] : choices.filter { sites[$0].holder.zone != zone }
        return (elsewhere.isEmpty ? choices : elsewhere).min { distance($0, key) < distance($1, key) }
    }

    /// The number of segments of this size that still fit, up to more than any layer needs.
    private func room(_ site: Int, _ size: UInt64) -> Int {
        let free = sites[site].capacity - min(loads[site], sites[site].capacity)
        return Int(min(free / size, UInt64(2 * RetainedLayer.maxSegments)))
    }

    private mutating func evict(_ index: Int) {
        verdicts[index] = .budgetFull
        for site in sites.indices { loads[site] -= heldBytes(index, site) }
    }

    private func heldBytes(_ index: Int, _ site: Int) -> UInt64 {
        UInt64(candidates[index].held[site].count) * candidates[index].layer.segmentBytes
    }

    /// −ln(u) ÷ weight, for a uniform u in (0, 1]. A holder has the least distance with a probability proportional to
    /// its weight. The logarithm is a series of basic operations, which give the same result on every machine.
    private func distance(_ site: Int, _ key: UInt64) -> Double {
        let score = Rendezvous.score(hashes[site], key) | 1
        let zeros = score.leadingZeroBitCount
        let fraction = Double(Int64((score &<< UInt64(zeros)) >> 11)) * 0x1p-53
        let z = (1 - fraction) / (1 + fraction)
        let square = z * z
        return (Double(zeros) * 0.693_147_180_559_945_3 + 2 * z * (1 + square * (1.0 / 3 + square * 0.2)))
            / weights[site]
    }
}

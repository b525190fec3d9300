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
    private let zones: [Int]
    /// The bytes of each site's shares of retained layers.
    private var loads: [UInt64] = []

    /// `sites` are ordered by name.
    init(sites: [Site], candidates: [Candidate]) {
        self.sites = sites
        self.candidates = Admission.prioritized(candidates, capacities: sites.map(\.capacity))
        verdicts = Admission.verdicts(for: self.candidates, capacities: sites.map(\.capacity))
        hashes = sites.map { Rendezvous.hash(of: $0.holder.name) }
        weights = sites.map { Double(max($0.holder.budget, 1)) }
        // A holder without a zone is a zone of its own.
        let names = sites.map(\.holder.zone)
        zones = names.indices.map { names[$0].isEmpty ? $0 : names.firstIndex(of: names[$0]) ?? $0 }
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
            // A holder that is away may bring room. One copy is worth keeping, but a fragment is not.
            if candidate.eligible.contains(where: { !sites[$0].isOpen }) {
                _ = place(index, copies: verdicts[index].copies)
            } else if candidate.layer.allSegments.lacking(1, in: candidate.held).isEmpty {
                verdicts[index] = .oneCopy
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
        let open = candidate.eligible.filter { sites[$0].isOpen }
        let segments = candidate.lacking(copies).segments
        var rooms = sites.indices.map { room($0, size) }
        var full: Set<Int> = []
        for (done, segment) in segments.enumerated() {
            let key = Rendezvous.key(candidate.layer.id, segment: UInt64(segment))
            var other = candidate.eligible.first { candidate.held[$0].contains(segment) }
            for _ in (other == nil ? 0 : 1)..<copies {
                var choices = open
                // If the others have room for only one copy of the rest, the emptiest holder must take the second.
                if copies == 2, other == nil, let emptiest = open.max(by: { rooms[$0] < rooms[$1] }),
                    open.reduce(0, { $0 + rooms[$1] }) - rooms[emptiest] <= segments.count - done
                {
                    choices = [emptiest]
                }
                guard let site = best(of: choices, rooms: rooms, key: key, beside: other) else {
                    for site in open where site != other { full.insert(site) }
                    break
                }
                other = site
                shares[index][site].insert(segment)
                loads[site] += size
                rooms[site] -= 1
            }
        }
        return full
    }

    /// The nearest site with room outside the zone of the other copy, or else within it.
    private func best(of choices: [Int], rooms: [Int], key: UInt64, beside other: Int?) -> Int? {
        let zone = other.map { zones[$0] }
        var best: Int?
        var bestRank = (Int.max, 0.0)
        for site in choices where site != other && rooms[site] > 0 {
            let rank = (zones[site] == zone ? 1 : 0, distance(site, key))
            guard rank < bestRank else { continue }
            best = site
            bestRank = rank
        }
        return best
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

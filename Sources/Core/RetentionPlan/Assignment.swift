import ChunkCore
import Gossip

/// Which holders have or download each segment, and how full that makes them.
struct Assignment {
    struct Site {
        let holder: RetentionHolder
        /// The bytes that it can use now.
        let capacity: UInt64
        /// Whether it takes new copies.
        let isOpen: Bool
    }

    let sites: [Site]
    let candidates: [Candidate]
    /// Per candidate and site, the segments that it has or downloads.
    private(set) var shares: [[SegmentSet]]
    /// The bytes of each site's shares of retained layers.
    private(set) var loads: [UInt64]

    private let hashes: [UInt64]
    private let weights: [Double]
    private let zones: [Int]

    /// `sites` are ordered by name. The layers whose verdict has copies are retained.
    init(sites: [Site], candidates: [Candidate], verdicts: [Verdict]) {
        self.sites = sites
        self.candidates = candidates
        shares = candidates.map(\.held)
        loads = Array(repeating: 0, count: sites.count)
        for (candidate, verdict) in zip(candidates, verdicts) where verdict.copies > 0 {
            for site in sites.indices { loads[site] += candidate.bytes(candidate.held[site]) }
        }
        hashes = sites.map { Rendezvous.hash(of: $0.holder.name) }
        weights = sites.map { Double(max($0.holder.budget, 1)) }
        // A holder without a zone is a zone of its own.
        let names = sites.map(\.holder.zone)
        zones = names.indices.map { names[$0].isEmpty ? $0 : names.firstIndex(of: names[$0]) ?? $0 }
    }

    /// The bytes with which the budgets count as full.
    var fullBytes: Double { sites.reduce(0) { $0 + Double($1.capacity) } * Admission.fill }

    /// Takes back a layer's downloads.
    mutating func reset(_ index: Int) {
        let candidate = candidates[index]
        for site in sites.indices {
            loads[site] -= candidate.bytes(shares[index][site].subtracting(candidate.held[site]))
        }
        shares[index] = candidate.held
    }

    /// Stops counting a layer that was retained.
    mutating func release(_ index: Int) {
        reset(index)
        for site in sites.indices { loads[site] -= candidates[index].bytes(candidates[index].held[site]) }
    }

    /// Assigns segments of one site to the others. False if they lack the room.
    mutating func move(_ segments: SegmentSet, of index: Int, from source: Int) -> Bool {
        let layer = candidates[index].layer
        let open = candidates[index].eligible.filter { sites[$0].isOpen }
        for segment in segments.segments {
            let key = Rendezvous.key(layer.id, segment: UInt64(segment))
            let rooms = sites.indices.map { room($0, layer.segmentBytes) }
            guard let site = best(of: open, rooms: rooms, key: key, beside: source) else { return false }
            shares[index][site].insert(segment)
            loads[site] += layer.segmentBytes
        }
        return true
    }

    /// Assigns the missing copies that fit. Returns the sites that could have taken the others, but are full.
    mutating func place(_ index: Int, copies: Int) -> Set<Int> {
        let candidate = candidates[index]
        let size = candidate.layer.segmentBytes
        let open = candidate.eligible.filter { sites[$0].isOpen }
        let segments = candidate.layer.allSegments.lacking(copies, in: candidate.eligible.map { shares[index][$0] })
            .segments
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

    /// −ln(u) ÷ weight, for a uniform u in (0, 1]. A holder has the least distance with a probability proportional to
    /// its weight. The logarithm is a series of basic operations, which give the same result on every machine.
    func distance(_ site: Int, _ key: UInt64) -> Double {
        let score = Rendezvous.score(hashes[site], key) | 1
        let zeros = score.leadingZeroBitCount
        let fraction = Double(Int64((score &<< UInt64(zeros)) >> 11)) * 0x1p-53
        let z = (1 - fraction) / (1 + fraction)
        let square = z * z
        return (Double(zeros) * 0.693_147_180_559_945_3 + 2 * z * (1 + square * (1.0 / 3 + square * 0.2)))
            / weights[site]
    }
}

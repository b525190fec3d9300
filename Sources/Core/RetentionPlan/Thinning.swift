import ChunkCore
import Gossip

/// Frees the second copies that admission has denied.
///
/// A gate frees only whole layers, and only with all their images. So one holder at a time gives up its whole part of a
/// layer, after the others have copied the segments that only it has.
struct Thinning {
    struct Step {
        let site: Int
        /// The images that the site removes and opens again, as indices.
        let images: [Int]
        /// The layers that it loses with them, and the segments of each that no other site has.
        let layers: [(index: Int, sole: SegmentSet)]

        var isReady: Bool { layers.allSatisfy(\.sole.isEmpty) }
    }

    private(set) var steps: [Step] = []

    init() {}

    /// Chooses enough steps for the data that is stored or about to be, and assigns the segments that they move.
    /// - Parameter needsStep: chooses one even if the budgets together have enough room.
    init(_ images: [CandidateImage], verdicts: [Verdict], needsStep: Bool, _ assignment: inout Assignment) {
        let candidates: [Candidate] = assignment.candidates
        var excess: Double = max(Self.excess(verdicts, assignment), needsStep ? 1 : 0)
        guard excess > 0 else { return }
        var users = [[Int]](repeating: [], count: candidates.count)
        for (index, image) in images.enumerated() { for layer in image.layers { users[layer].append(index) } }
        // A base layer comes first, since the layers above it go with it.
        let targets: [Int] = candidates.indices.filter { verdicts[$0] == .oneCopy && candidates[$0].hasDuplicates }
            .sorted { (users[$1].count, candidates[$0].layer.id) < (users[$0].count, candidates[$1].layer.id) }
        var taken: Set<Int> = []
        for target in targets where excess > 0 && !taken.contains(target) {
            for step in Self.options(for: target, images, users, verdicts, assignment)
            where !step.layers.contains(where: { taken.contains($0.index) }) {
                guard step.layers.allSatisfy({ assignment.move($0.sole, of: $0.index, from: step.site) }) else {
                    for layer in step.layers { assignment.reset(layer.index) }
                    continue
                }
                taken.formUnion(step.layers.map(\.index))
                excess -= Double(Self.gain(of: step, candidates, verdicts))
                steps.append(step)
                break
            }
        }
    }

    /// The bytes to free. Missing data counts only up to the free part of the budgets, since it may never come.
    private static func excess(_ verdicts: [Verdict], _ assignment: Assignment) -> Double {
        let staying: [Int] = assignment.sites.indices.filter { assignment.sites[$0].capacity > 0 }
        var missing: Double = 0
        var step: Double = assignment.fullBytes / Admission.fill - assignment.fullBytes
        for (candidate, verdict) in zip(assignment.candidates, verdicts) where verdict.copies > 0 {
            let segments: SegmentSet = candidate.lacking(1)
            missing += Double(candidate.bytes(segments))
            if !segments.isEmpty { step = max(step, Double(candidate.layer.segmentBytes)) }
        }
        return staying.reduce(min(missing, step)) { $0 + Double(assignment.loads[$1]) } - assignment.fullBytes
    }

    /// The ways to free duplicates of a layer, beginning with the one that frees most. A move adds a duplicate to that
    /// site for each that it adds to another, so the site stays first until it has finished.
    private static func options(
        for target: Int, _ images: [CandidateImage], _ users: [[Int]], _ verdicts: [Verdict], _ assignment: Assignment
    ) -> [Step] {
        let candidates: [Candidate] = assignment.candidates
        func sole(_ layer: Int, on site: Int) -> SegmentSet {
            let others: [Int] = candidates[layer].eligible.filter { $0 != site && assignment.sites[$0].isOpen }
            return candidates[layer].held[site].lacking(1, in: others.map { candidates[layer].held[$0] })
        }
        // The layers of an image must agree on the site.
        let name: WireID = users[target].map { images[$0].image.id }.min() ?? candidates[target].layer.id
        let key: UInt64 = Rendezvous.key(name, segment: 0)
        var options: [(step: Step, gain: (UInt64, Double))] = []
        for site in candidates[target].eligible
        where assignment.sites[site].isOpen && sole(target, on: site) != candidates[target].held[site] {
            let removed = Set(users[target].filter { images[$0].sites.contains(site) })
            let lost: [Int] = Set(removed.flatMap { images[$0].layers }).filter { layer in
                verdicts[layer].copies > 0 && !candidates[layer].held[site].isEmpty
                    && users[layer].allSatisfy { removed.contains($0) || !images[$0].sites.contains(site) }
            }.sorted { candidates[$0].layer.id < candidates[$1].layer.id }
            guard !lost.isEmpty else { continue }
            let step = Step(site: site, images: removed.sorted(), layers: lost.map { ($0, sole($0, on: site)) })
            options.append((step, (gain(of: step, candidates, verdicts), assignment.distance(site, key))))
        }
        return options.sorted { $0.gain > $1.gain }.map(\.step)
    }

    /// The bytes that a step frees for good.
    private static func gain(of step: Step, _ candidates: [Candidate], _ verdicts: [Verdict]) -> UInt64 {
        step.layers.filter { verdicts[$0.index] == .oneCopy }.reduce(0) { sum, layer in
            let candidate: Candidate = candidates[layer.index]
            return sum + candidate.bytes(candidate.held[step.site].subtracting(layer.sole))
        }
    }
}

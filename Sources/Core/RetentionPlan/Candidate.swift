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
    /// Whether a holder's last plan gave it only one copy.
    var hadOneCopy = false

    /// Whether the holders have all of it between them.
    var isComplete: Bool { layer.allSegments.lacking(1, in: held).isEmpty }
    /// Whether it has done without a second copy.
    var isSingle: Bool { hadOneCopy && !lacking(2).isEmpty }
    var hasDuplicates: Bool { lacking(2) != layer.allSegments }

    /// The segments with fewer copies than that on eligible holders.
    func lacking(_ copies: Int) -> SegmentSet { layer.allSegments.lacking(copies, in: eligible.lazy.map { held[$0] }) }

    func bytes(_ segments: SegmentSet) -> UInt64 { UInt64(segments.count) * layer.segmentBytes }
}

/// An image that some holder lists, with what all of them know of it.
struct CandidateImage {
    var image: RetainedImage
    /// As indices of candidates.
    var layers: [Int]
    /// The holders on which it is open.
    var sites: Set<Int> = []
    /// Whether the holders have all of it between them.
    var isComplete = false

    /// Whether the holders have it, or may get it.
    var isAvailable: Bool { isComplete || image.supply > .absent }
}

import ChunkCore

/// Orders images by their use (docs/internals/formats/cluster.md, "Which images are retained").
enum Ranking {
    /// A repository that nobody has used for so long before the latest use wants no room.
    static let abandonedSeconds: UInt64 = 14 * 86_400

    /// The indices of the images, the most recently used first.
    static func byUse(_ images: [RetainedImage]) -> [Int] {
        // Images in use are equal, or each new container would let one displace another.
        let times: [UInt64] = images.map { $0.isInUse ? .max : $0.lastUsed }
        return images.indices.sorted {
            (times[$1], images[$1].firstUsed, images[$0].id) < (times[$0], images[$0].firstUsed, images[$1].id)
        }
    }

    /// For each image, whether it is superseded or abandoned.
    ///
    /// An image supersedes those of its repository that were last used before the middle of its own period of use. So
    /// the overlap of a rollout does not count, and tags that are used side by side all stay current.
    /// - Parameters:
    ///   - successors: the images that may supersede others.
    ///   - distrusted: members whose images supersede only their own.
    static func outdated(_ images: [RetainedImage], successors: [Int], distrusted: Set<UInt64> = []) -> [Bool] {
        let latest: UInt64 = images.map(\.lastUsed).max() ?? 0
        var middles: [Pair: Double] = [:]
        for image in successors.map({ images[$0] }) {
            let key = Pair(repository: image.repository, member: distrusted.contains(image.member) ? image.member : 0)
            let middle: Double = (Double(image.firstUsed) + Double(image.isInUse ? latest : image.lastUsed)) / 2
            middles[key] = max(middles[key] ?? 0, middle)
        }
        return images.map { image in
            if image.isInUse { return false }
            return latest - image.lastUsed > abandonedSeconds
                || [0, image.member].contains {
                    Double(image.lastUsed) < middles[Pair(repository: image.repository, member: $0)] ?? 0
                }
        }
    }

    private struct Pair: Hashable {
        let repository: UInt64
        let member: UInt64
    }
}

/// Lets no repository and no member take more than half of the room before all others have had their turn.
struct Shares {
    /// The room that an image takes, in two dimensions: its size or its place in a list, and its layers.
    typealias Cost = SIMD2<Double>

    /// The members that were given more than their share.
    private(set) var exceeded: Set<UInt64> = []
    private let share: Cost
    private var repositories: [UInt64: Cost] = [:]
    private var members: [UInt64: Cost] = [:]

    init(of room: Cost) { share = room / 2 }

    /// An image's turn comes in the first of these rounds that allows it. A member's share is waived before a
    /// repository's, since one node may be the only one to pull the images of many repositories.
    enum Round: CaseIterable { case withinBoth, withinRepository, rest }

    func allows(_ image: RetainedImage, _ cost: Cost, in round: Round) -> Bool {
        if round == .rest { return true }
        return fits(repositories[image.repository], cost)
            && (round == .withinRepository || image.member == 0 || fits(members[image.member], cost))
    }

    mutating func charge(_ image: RetainedImage, _ cost: Cost) {
        repositories[image.repository, default: .zero] += cost
        guard image.member != 0 else { return }
        if !fits(members[image.member], cost) { exceeded.insert(image.member) }
        members[image.member, default: .zero] += cost
    }

    private func fits(_ used: Cost?, _ cost: Cost) -> Bool { all((used ?? .zero) + cost .<= share) }
}

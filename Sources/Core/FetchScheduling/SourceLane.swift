/// A lane: sources that share one queue per rank. Each repository has a lane of its own, so that chunks which wait for
/// one that hangs hold up neither those of another repository nor those of peers.
enum SourceLane: Hashable, Comparable, Sendable {
    case local
    case peer
    case registry(Int, repository: Int)

    init(_ source: FetchSource?) {
        switch source {
        case .local: self = .local
        case .peer: self = .peer
        case .registry(let origin): self = .registry(origin.registry, repository: origin.repository)
        case nil: self = .registry(Origin.own.registry, repository: Origin.own.repository)
        }
    }

    /// The number of the registry; nil for other sources.
    var registry: Int? { if case .registry(let number, _) = self { number } else { nil } }

    /// Whether both are of one registry, or both are peers, or both are this node.
    func sharesServer(with other: SourceLane) -> Bool { self == other || registry != nil && registry == other.registry }

    /// The lanes in the order in which they are served. The repositories begin with the one after `last`.
    static func order(
        _ lanes: some Collection<SourceLane>, registriesFirst: Bool, after last: SourceLane
    ) -> [SourceLane] {
        if lanes.count < 2 { return Array(lanes) }
        let repositories = lanes.filter { $0.registry != nil }.sorted()
        let rotated = repositories.filter { $0 > last } + repositories.filter { $0 <= last }
        let peers = lanes.filter { $0 == .peer }
        return lanes.filter { $0 == .local } + (registriesFirst ? rotated + peers : peers + rotated)
    }
}

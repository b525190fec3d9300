import ControlAPI

/// How a missing layer comes to the node, and why. Pure value.
package struct LayerPlan: Sendable {
    // MARK: - Lazy or full

    /// What a pull does with a lazy index that it has found.
    enum IndexUse { case offer, joinDownload, skip }

    /// - Parameter isDownloading: another pull is downloading the same blob from the same registry.
    /// - Parameter isReadableInTime: the registry or a peer can deliver any chunk within a read's deadline.
    static func indexUse(isDownloading: Bool, isReadableInTime: Bool) -> IndexUse {
        isDownloading ? .joinDownload : isReadableInTime ? .offer : .skip
    }

    /// What the search for an index has shown about a layer that is still missing.
    struct Lookup {
        /// Why the last index that was found did not help.
        var rejection: FullPullReason?
        /// Whether its size and compression allow lazy reads.
        var mayBeLazy: Bool = true
        var isRefused: Bool = false
        var isUnusable: Bool = false
    }

    static func whyNotLazy(_ lookup: Lookup) -> FullPullReason {
        if let rejection = lookup.rejection { return rejection }
        if !lookup.mayBeLazy { return .largeLayer }
        if lookup.isRefused { return .indexUnavailable }
        return lookup.isUnusable ? .unusableIndex : .noIndex
    }

    /// The only route of a layer or a model's file whose index the gate has accepted.
    static let lazyRoute = ExplainedRoute(method: "lazy", repository: nil, why: Reason.indexed.rawValue, used: true)

    /// The only route of a model's file without an index: no other repository proves the request's access.
    package static func fileRoute(from repository: String, isDuplicate: Bool, isStreamed: Bool) -> ExplainedRoute {
        let reason: Reason = isDuplicate ? .otherAccess : isStreamed ? .streamed : .unindexedFile
        return ExplainedRoute(method: "download", repository: repository, why: reason.rawValue, used: true)
    }

    // MARK: - The routes of a tar layer's full pull

    /// What is known when the layer gets its slot.
    package struct Facts {
        package var repositories: Int = 1
        var peerHasChunks: Bool = false
        var peerHasAllPieces: Bool = false
        var hasEarlierBuild: Bool = false
        var isBackground: Bool = false
    }

    package enum Route: Equatable {
        /// From peers' chunks. As a last resort, peers in backoff are asked too.
        case rebuild(isLastResort: Bool)
        /// In compressed pieces, from peers or from the repository at this position.
        case download(repository: Int)
    }

    package enum Reason: String {
        case indexed = "it has a trusted index"
        case unindexedFile = "the file has no usable index"
        case streamed = "a client of the Hub service needs the whole file"
        case otherAccess = "the stored copy was obtained with other access rights"
        case deltas = "nobody waits for it, and an earlier build allows deltas"
        case chunksOnPeer = "a peer has its chunks, and none has all compressed pieces"
        case piecesOnPeer = "a peer has all compressed pieces"
        case noCopy = "no peer has a complete copy"
        case piecesFromPeers = "peers sent some or all of its compressed pieces"
        case rebuildFailed = "if it cannot be rebuilt"
        case repositoryFailed = "if the previous repository fails"
        case outage = "if the registry is unavailable"
    }

    package enum Failure: Equatable {
        case noUsableCopy
        case registry(isOutage: Bool)
        /// The gate was replaced, or has taken the layer by its index. The pieces are not at fault.
        case draftLost
        case corruptData
        case diskFull(hasPiecesFromPeers: Bool)
        case other
    }

    package enum Step: Equatable {
        /// Take `route`, which has changed.
        case nextRoute
        /// Begin the same download again, with the pieces that it has.
        case restart
        /// Drop the suspect pieces, and begin again if they have a more reliable source.
        case refetch
        /// Fail with this error.
        case fail
        /// Fail with the error of the first repository, which should have had the layer.
        case exhausted
    }

    private static let maxRestarts: Int = 2

    /// In the order in which they are tried.
    package private(set) var routes: [(route: Route, reason: Reason)]
    private var position: Int = 0
    private var restarts: Int = 0
    private var isOutage: Bool = false

    var route: Route { routes[position].route }
    package var isRebuilding: Bool { if case .rebuild = route { true } else { false } }

    init(_ facts: Facts) {
        precondition(facts.repositories > 0, "a layer has no repository")
        var routes: [(route: Route, reason: Reason)] = []
        // Compressed pieces spread faster and are fewer bytes, except than deltas. The indexer needs them too.
        let prefersDeltas: Bool = facts.hasEarlierBuild && facts.isBackground
        if facts.peerHasChunks, prefersDeltas || !facts.peerHasAllPieces {
            routes.append((.rebuild(isLastResort: false), prefersDeltas ? .deltas : .chunksOnPeer))
            routes.append((.download(repository: 0), .rebuildFailed))
        } else {
            routes.append((.download(repository: 0), facts.peerHasAllPieces ? .piecesOnPeer : .noCopy))
        }
        for number in 1..<facts.repositories { routes.append((.download(repository: number), .repositoryFailed)) }
        if facts.peerHasChunks { routes.append((.rebuild(isLastResort: true), .outage)) }
        self.routes = routes
    }

    package mutating func step(after failure: Failure) -> Step {
        precondition(isRebuilding == (failure == .noUsableCopy), "the failure belongs to another route")
        switch failure {
        case .noUsableCopy: return advance()
        case .registry(let isOutage):
            if route == .download(repository: 0) { self.isOutage = isOutage }
            return advance()
        case .draftLost:
            restarts += 1
            return restarts <= Self.maxRestarts ? .restart : .fail
        // Wrong bytes of a peer may also be what has filled the disk.
        case .corruptData, .diskFull(hasPiecesFromPeers: true): return .refetch
        case .diskFull, .other: return .fail
        }
    }

    private mutating func advance() -> Step {
        guard position + 1 < routes.count else { return .exhausted }
        // Peers never stand in for a registry that has refused the layer.
        if routes[position + 1].route == .rebuild(isLastResort: true), !isOutage { return .exhausted }
        position += 1
        return .nextRoute
    }

    /// Peers may deliver although none was known to have the layer when the plan was made.
    mutating func notePiecesFromPeers() {
        if routes[position].reason == .noCopy { routes[position].reason = .piecesFromPeers }
    }

    /// The routes for `chunkctl explain`, once `route` has delivered the layer.
    package func explained(repositories: [String]) -> [ExplainedRoute] {
        routes.map { entry in
            let name: String? = if case .download(let number) = entry.route { repositories[number] } else { nil }
            return ExplainedRoute(
                method: name == nil ? "peers" : "download", repository: name, why: entry.reason.rawValue,
                used: entry.route == route)
        }
    }
}

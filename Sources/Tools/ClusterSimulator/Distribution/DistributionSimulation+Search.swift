import ChunkCore
import FetchScheduling

/// The asking side for metadata and whole layers. It runs `PeerSearch`, as the agent's `PartClient` does, and each chunk
/// of the image stands for one object. Wrong bytes are detected at once, although a real piece is verified with its layer.
extension DistributionSimulation {
    /// Fetches an object, unless it is here or on its way.
    mutating func search(_ number: Int, _ kind: PeerSearch.Kind, at node: DistributionNode) {
        guard !node.resident[number], node.searches[number] == nil else { return }
        node.searches[number] = PeerSearch(
            kind, .first, number: number, of: node.resident.count, in: wireID, bytes: options.chunkBytes,
            within: kind == .document ? PeerSearch.documentTime : .seconds(30))
        continueSearch(number, at: node)
    }

    mutating func continueSearch(_ number: Int, at node: DistributionNode) {
        guard node.isUp else { return }
        let id: UInt64 = node.nextCall
        node.nextCall += 1
        var request: PeerSearch.Request?
        switch node.searches[number]?.next(node.selector, node.index, now: simulation.now) {
        case .pause(let pause): return schedule(.search(node: node.number, number), at: simulation.now + pause)
        case .ask(let asked):
            request = asked
            counts.peerRequests += 1
            schedule(.stall(node: node.number, range: id, progress: 0), at: simulation.now + asked.timeout)
        case nil: counts.registryRequests += 1
        }
        node.sought[id] = (number, request)
        let ask: DistributionMessage.Request = .init(
            id: id, chunks: number..<number + 1, rank: .readAhead, fetch: request?.fetch ?? false,
            wait: request?.wait ?? .zero)
        send(.ask(ask), from: node.number, to: request.flatMap { numbers[$0.peer] } ?? options.nodes)
    }

    /// Ends a request of a search. `content` stands for the bytes that arrived.
    mutating func endRequest(_ id: UInt64, _ outcome: PeerSearch.Outcome, content: UInt64?, at node: DistributionNode) {
        guard let (number, request) = node.sought.removeValue(forKey: id) else { return }
        let source: Int = request.flatMap { numbers[$0.peer] } ?? options.nodes
        if outcome == .failed { send(.cancel(id: id), from: node.number, to: source) }
        if content != nil { count(layout.index[number].size, from: source, at: node) }
        if content == Self.content(of: number) {
            (node.searches[number], node.disk[number]) = (nil, content)
            noteResident(number, at: node)
            return read(node)
        }
        guard let request else { return schedule(.search(node: node.number, number), at: simulation.now + .seconds(1)) }
        if content != nil {
            counts.refusedChunks += 1
            node.selector.quarantine(request.peer, reason: "wrong_bytes", now: simulation.now)
        }
        node.searches[number]?.note(outcome, of: request, now: simulation.now)
        continueSearch(number, at: node)
    }
}

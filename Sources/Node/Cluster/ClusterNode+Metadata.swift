import AgentTelemetry
import ChunkModel
import ChunkResolution
import Gossip
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import OCISpec
import PeerNetwork
import Settings
import Synchronization
import Telemetry

/// An image's config, lazy index and access trace, from peers and for them, so that a node needs only the manifest from
/// the registry: docs/internals/formats/lazy.md, "Metadata among peers". Callers verify what they get.
extension ClusterNode {
    /// Time for which the metadata of an image that never arrives on this node is shared.
    private static let metadataLifetime: Duration = .seconds(600)
    /// Time for which peers may wait for a document that this node is getting.
    private static let comingTime: Duration = .seconds(10)
    /// Trackers that take longer are asked only once in a pull.
    private static let quickTrackers: Duration = .milliseconds(200)
    /// A part may take `MetadataSearch.patience`, and one second more for so many bytes.
    private static let partBytesPerSecond: Int = 1 << 20
    private static let forever: Duration = .seconds(1 << 40)

    // MARK: - Announcing

    /// Shares the metadata of an image, unless its repository is not shared. Does nothing new if it is shared already.
    /// - Parameters:
    ///   - bytes: the manifest. Only nodes that have it can find or request the metadata.
    ///   - supplier: opens a document by its number; nil when it is not here.
    package func shareMetadata(
        of manifest: Digest, bytes: [UInt8], repository: String, supplier: @escaping @Sendable (Int) async -> File?
    ) {
        let settings: AgentSettings.Cluster = parts.settings
        guard SharingPolicy(unshared: settings.unsharedImages).policy(of: repository) != .none else { return }
        let new: SharedMetadata = SharedMetadata(manifest, key: ManifestKey(manifest: bytes), supplier: supplier)
        state.withLock { [now] in $0.metadata[manifest, default: new].keptUntil = now + Self.metadataLifetime }
        expireMetadata(of: manifest, after: Self.metadataLifetime)
    }

    /// Notes that this node begins to get documents, so that peers wait for them.
    package func expect(_ documents: [MetadataDocument], of manifest: Digest) {
        changeMetadata(of: manifest) { [now] shared in
            for document in documents { shared.coming[document] = now + Self.comingTime }
        }
    }

    /// Notes whether a document is here now, and answers the peers that wait for it.
    package func settle(
        _ document: MetadataDocument, of manifest: Digest, isHere: Bool, validFor lifetime: Duration? = nil
    ) {
        changeMetadata(of: manifest) { [now] shared in
            shared.coming[document] = nil
            shared.present[document] = isHere ? lifetime.map { now + $0 } ?? Self.forever : nil
        }
        let goal: Waiting.Goal = .part(WireID.document(UInt32(document.rawValue), of: manifest))
        for waiter in state.withLock({ $0.waiting.take(goal) }) { waiter.resume() }
        if isHere, let lifetime { expireMetadata(of: manifest, after: lifetime) }
    }

    private func changeMetadata(of manifest: Digest, _ change: @Sendable (inout SharedMetadata) -> Void) {
        state.withLock { [now] state in
            guard var shared = state.metadata[manifest] else { return }
            change(&shared)
            state.metadata[manifest] = shared
            state.noteOwn(shared.id, shared.record, now: now)
        }
    }

    private func expireMetadata(of manifest: Digest, after pause: Duration) {
        Task { [weak self] in
            // This task is never cancelled.
            try? await Task.sleep(for: pause + .seconds(1))
            guard let self else { return }
            let time: Duration = now
            changeMetadata(of: manifest) { $0.present = $0.present.filter { time < $0.value } }
            let waiters: [Waiting.Waiter] = state.withLock { state in
                guard let shared = state.metadata[manifest], shared.keptUntil <= time else { return [] }
                // The next pull asks the trackers anew.
                state.index.forgetHeard(shared.id)
                return state.images[manifest] == nil ? state.withdrawMetadata(of: manifest, now: time) : []
            }
            for waiter in waiters { waiter.resume() }
        }
    }

    // MARK: - From peers

    /// Asks trackers for the nodes that share an image's metadata, unless one is known to have the document.
    /// - Parameter isFirst: a pull begins, or has no other source left. Earlier failures no longer count.
    package func seekMetadata(_ document: MetadataDocument, of manifest: Digest, isFirst: Bool) async {
        if isFirst { changeMetadata(of: manifest) { ($0.avoided, $0.hasSlowTrackers) = ([], false) } }
        let began: Duration = now
        let id: WireID? = state.withLock { state in
            guard let shared = state.metadata[manifest], !shared.hasSlowTrackers,
                isFirst || holder(of: document, shared, state, now: began, besides: []) == nil
            else { return nil }
            return shared.id
        }
        guard let id, !isAlone else { return }
        await seek([id])
        if now - began > Self.quickTrackers { changeMetadata(of: manifest) { $0.hasSlowTrackers = true } }
    }

    /// The next peer to ask for a document: one that has it; else the next above in the tree, which may be getting it;
    /// else any that shares the metadata, since records lag behind. Only nodes above are waited for, so that no nodes
    /// wait for each other.
    func metadataSource(
        _ document: MetadataDocument, of manifest: Digest, besides asked: Set<NodeName>, mayWait: Bool
    ) -> (peer: NodeName, waits: Bool)? {
        state.withLock { [now] state in
            guard let shared = state.metadata[manifest] else { return nil }
            if let peer = holder(of: document, shared, state, now: now, besides: asked) { return (peer, false) }
            let selector: PeerSelector = state.selector
            func isUsable(_ peer: NodeName) -> Bool {
                peer != own && !asked.contains(peer) && !shared.avoided.contains(peer)
                    && selector.isUsable(peer, now: now)
            }
            if mayWait,
                let peer = state.index.above(
                    own, shared.id, segment: 0, fanOut: selector.limits.fanOut, where: isUsable
                )
                .first
            {
                return (peer, true)
            }
            return state.index.interested(in: shared.id).filter(isUsable).randomElement().map { ($0, false) }
        }
    }

    private func holder(
        of document: MetadataDocument, _ shared: SharedMetadata, _ state: ClusterState, now: Duration,
        besides asked: Set<NodeName>
    ) -> NodeName? {
        let selector: PeerSelector = state.selector
        return state.index.holders(
            ofChunk: document.rawValue, of: SharedMetadata.chunkCount, in: shared.id, for: own, now: now
        ) { !asked.contains($0) && !shared.avoided.contains($0) && selector.isUsable($0, now: now) }.first?.node
    }

    /// Fetches a part that a peer's index document names. Nil when the peer does not serve it.
    package func metadataPart(_ number: Int, size: Int, of manifest: Digest, from peer: NodeName) async -> [UInt8]? {
        let time: Duration = MetadataSearch.patience + .seconds(size / Self.partBytesPerSecond)
        return await metadata(number, of: manifest, from: peer, limit: size, waits: false, within: time)
    }

    /// Notes that a peer's document failed its check.
    package func noteWrongMetadata(of manifest: Digest, from peer: NodeName) {
        changeMetadata(of: manifest) { $0.avoided.insert(peer) }
        parts.metrics.noteFetchError("peer", "wrong_bytes")
        parts.logger.warning("a peer sent corrupt metadata", metadata: ["peer": "\(peer)", "manifest": "\(manifest)"])
    }

    /// Requests a document from one peer, and again while that is busy. Nil when it is not served within `time`.
    func metadata(
        _ number: Int, of manifest: Digest, from peer: NodeName, limit: Int, waits: Bool, within time: Duration
    ) async -> [UInt8]? {
        let asked: (request: PartRequest, endpoint: PeerEndpoint)? = state.withLock { state in
            guard let shared = state.metadata[manifest], !shared.avoided.contains(peer),
                let address = state.membership.member(peer).flatMap({ PeerAddress($0.record.address) })
            else { return nil }
            let request: PartRequest = PartRequest(
                part: shared.name(of: number, asker: own, holder: peer), at: number, blob: shared.id,
                wait: waits ? Self.partPatience : .zero)
            return (request, PeerEndpoint(name: peer, address: address))
        }
        guard let asked else { return nil }
        do {
            return try await withThrowingTaskGroup(of: [UInt8]?.self) { group in
                group.addTask { try await self.download(asked.request, from: asked.endpoint, limit: limit) }
                group.addTask {
                    try await Task.sleep(for: time)
                    throw PeerError(.timeout, "\(peer): metadata did not arrive in time")
                }
                defer { group.cancelAll() }
                return try await group.next() ?? nil
            }
        } catch {
            if let error = error as? PeerError { parts.metrics.noteFetchError("peer", error.reason) }
            changeMetadata(of: manifest) { $0.avoided.insert(peer) }
            return nil
        }
    }

    private func download(_ request: PartRequest, from peer: PeerEndpoint, limit: Int) async throws -> [UInt8]? {
        while true {
            let bytes: Mutex<[UInt8]> = Mutex([])
            let result: ChunkFetchResult = try await client.fetch(request, from: peer, size: UInt64(limit)) { piece in
                bytes.withLock { $0.append(contentsOf: piece) }
                return .continue
            }
            switch result {
            case .delivered: return bytes.withLock { $0 }
            case .absent, .refused: return nil
            case .busy(let retryAfter, _): try await Task.sleep(for: max(retryAfter, .milliseconds(50)))
            }
        }
    }

    // MARK: - For peers

    /// Answers a request for a document. Nil when no metadata with that id is shared here.
    func metadata(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer? {
        guard let shared = state.withLock({ $0.metadata.values.first { $0.id == request.blob } }) else { return nil }
        if state.withLock({ $0.isLeaving }) { return .refused(.leaving) }
        guard let number = request.at, shared.name(of: number, asker: peer, holder: own) == request.part else {
            return .absent(nil)
        }
        let isComing: @Sendable (borrowing ClusterState) -> Bool = { [self] state in
            state.metadata[shared.manifest]?.isComing(number, now: now) == true
        }
        var file: File? = await shared.supplier(number)
        if file == nil, request.wait > .zero {
            let deadline: Duration = now + min(request.wait, PeerProtocol.maxWait)
            guard await wait(for: .part(shared.digest(of: number)), until: deadline, ifStill: isComing) else {
                return .busy(retryAfter: Self.crowded, holders: [])
            }
            if state.withLock({ isComing($0) }) { return .busy(retryAfter: .zero, holders: []) }
            file = await shared.supplier(number)
        }
        guard let file, let size = try? file.size(), size > 0 else { return .absent(nil) }
        return .found([ChunkBytes(file: file, range: 0..<size)], residency: nil)
    }
}

/// Requests one document from peers, one peer at a time, so that a caller stops at the first answer that it can use.
package struct MetadataSearch {
    /// Limit of the time that all requests of a search take. The registry can serve the pull as well.
    static let patience: Duration = .seconds(3)
    private static let maxPeers: Int = 4

    private let cluster: ClusterNode
    private let document: MetadataDocument
    private let manifest: Digest
    private let limit: Int
    private let mayWait: Bool
    private var asked: Set<NodeName> = []
    private var timeLeft: Duration = Self.patience

    /// - Parameters:
    ///   - limit: of the document's bytes.
    ///   - mayWait: whether to wait for a peer that is getting the document.
    package init(
        _ cluster: ClusterNode, for document: MetadataDocument, of manifest: Digest, limit: Int, mayWait: Bool = true
    ) {
        (self.cluster, self.document, self.manifest) = (cluster, document, manifest)
        (self.limit, self.mayWait) = (limit, mayWait)
    }

    package mutating func next() async -> (peer: NodeName, bytes: [UInt8])? {
        while timeLeft > .zero, asked.count < Self.maxPeers, !Task.isCancelled,
            let source = cluster.metadataSource(document, of: manifest, besides: asked, mayWait: mayWait)
        {
            asked.insert(source.peer)
            let began: Duration = cluster.now
            // A silent peer leaves time for the next one.
            let bytes: [UInt8]? = await cluster.metadata(
                document.rawValue, of: manifest, from: source.peer, limit: limit, waits: source.waits,
                within: source.waits ? timeLeft : min(timeLeft, ClusterNode.partPatience))
            timeLeft -= cluster.now - began
            if let bytes { return (source.peer, bytes) }
        }
        return nil
    }
}

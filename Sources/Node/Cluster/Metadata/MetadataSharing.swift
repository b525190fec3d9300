import AgentTelemetry
import ChunkCore
import Concurrency
import FetchScheduling
import Gossip
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization

/// An image's config, lazy index and access trace, from peers and for them, so that a node needs little from the
/// registry: docs/internals/formats/peer-protocol.md, "Metadata among peers". Callers verify what they get.
package final class MetadataSharing: Sendable {
    /// Time for which the metadata of an image that never arrives on this node is shared.
    private static let metadataLifetime: Duration = .seconds(600)
    /// Time for which peers may wait for a document that this node is getting.
    private static let comingTime: Duration = .seconds(10)
    /// Trackers that take longer are asked only once in a pull.
    private static let quickTrackers: Duration = .milliseconds(200)
    /// A part may take `PeerSearch.documentTime`, and one second more for so many bytes.
    private static let partBytesPerSecond: Int = 1 << 20
    private static let askedAtOnce = 64
    private static let forever: Duration = .seconds(1 << 40)

    struct State {
        var shared: [Digest: SharedMetadata] = [:]
        /// The images that are on this node. Their metadata does not expire.
        var kept: Set<Digest> = []
        /// The images of which something expires, and the earliest time.
        var expiries: [Digest: Duration] = [:]

        mutating func expire(_ manifest: Digest, at time: Duration) {
            if shared[manifest] != nil { expiries[manifest] = min(time, expiries[manifest] ?? time) }
        }
    }

    let state: Mutex<State> = Mutex(State())
    fileprivate let view: ClusterView
    private let transfers: PeerTransfers
    private let trackers: Trackers
    private let partTable: PartTable
    private let policy: SharingPolicy
    private var now: Duration { view.now }

    init(_ view: ClusterView, transfers: PeerTransfers, trackers: Trackers, partTable: PartTable, policy: SharingPolicy)
    {
        self.view = view
        self.transfers = transfers
        self.trackers = trackers
        self.partTable = partTable
        self.policy = policy
    }

    // MARK: - Announcing

    /// Shares the metadata of an image, unless its repository is not shared. Does nothing new if it is shared already.
    /// - Parameters:
    ///   - manifest: `ImageKey.name`. All other calls take it too.
    ///   - key: only nodes that have it can find or request the metadata.
    ///   - supplier: opens a document by its number; nil when it is not here.
    package func shareMetadata(
        of manifest: Digest, key: ManifestKey, repository: String, supplier: @escaping @Sendable (Int) async -> File?
    ) {
        guard policy.policy(of: repository) != .none else { return }
        add(manifest, key: key, seeksPeers: true, supplier)
    }

    /// The same for a layer. All other calls take the name of its key in place of a manifest's digest.
    package func shareMetadata(ofLayer key: LayerKey, supplier: @escaping @Sendable (Int) async -> File?) {
        shareMetadata(named: key.name, key: key.key, supplier: supplier)
    }

    /// Shares documents that are announced only while one of them is here.
    func shareMetadata(named name: Digest, key: ManifestKey, supplier: @escaping @Sendable (Int) async -> File?) {
        add(name, key: key, seeksPeers: false, supplier)
    }

    private func add(_ manifest: Digest, key: ManifestKey, seeksPeers: Bool, _ open: @escaping MetadataProvider.Opener)
    {
        let provider = MetadataProvider(PartSet(documentsOf: manifest, key: key), open: open) { [weak self] number in
            self.flatMap { $0.shared(manifest)?.isComing(number, now: $0.now) } ?? false
        }
        let new = SharedMetadata(manifest: manifest, provider: provider, seeksPeers: seeksPeers)
        state.withLock { [end = now + Self.metadataLifetime] state in
            if state.shared[manifest] == nil { partTable.add(provider) }
            state.shared[manifest, default: new].keptUntil = end
            state.expire(manifest, at: end)
        }
    }

    /// Notes that this node begins to get documents, so that peers wait for them.
    package func expect(_ documents: [MetadataDocument], of manifest: Digest) {
        changeMetadata(of: manifest) { [now] shared in
            for document in documents { shared.coming[document] = now + Self.comingTime }
        }
    }

    /// Notes whether a document is here now, and answers the peers that wait for it.
    package func resolve(
        _ document: MetadataDocument, of manifest: Digest, isHere: Bool, validFor lifetime: Duration? = nil
    ) {
        changeMetadata(of: manifest) { [now] shared in
            shared.coming[document] = nil
            shared.present[document] = isHere ? lifetime.map { now + $0 } ?? Self.forever : nil
        }
        if let id = shared(manifest)?.id { partTable.wake(id) }
        if isHere, let lifetime { state.withLock { [now] in $0.expire(manifest, at: now + lifetime) } }
    }

    /// Whether this node announces the document.
    package func has(_ document: MetadataDocument, of manifest: Digest) -> Bool {
        shared(manifest)?.present[document] != nil
    }

    private func changeMetadata(of manifest: Digest, _ change: @Sendable (inout SharedMetadata) -> Void) {
        state.withLock { state in
            guard var shared = state.shared[manifest] else { return }
            change(&shared)
            state.shared[manifest] = shared
            publish(shared)
        }
    }

    private func publish(_ shared: SharedMetadata) {
        let isSilent: Bool = !shared.seeksPeers && shared.present.isEmpty
        view.noteOwn(shared.id, isSilent ? ContentRecord(.gone) : shared.record, seeksPeers: shared.seeksPeers)
    }

    /// Withdraws the documents, and the images that never arrived, whose time is over.
    func expire(at time: Duration) {
        state.withLock { state in
            for manifest in state.expiries.compactMap({ $0.value <= time ? $0.key : nil }) {
                state.expiries[manifest] = nil
                guard var shared: SharedMetadata = state.shared[manifest] else { continue }
                shared.present = shared.present.filter { time < $0.value }
                state.shared[manifest] = shared
                publish(shared)
                for end in shared.present.values + [shared.keptUntil] where time < end && end < Self.forever {
                    state.expire(manifest, at: end)
                }
                guard shared.keptUntil <= time else { continue }
                // The next pull asks the trackers anew.
                view.state.withLock { $0.index.forgetHeard(shared.id) }
                if !state.kept.contains(manifest) { withdraw(manifest, &state) }
            }
        }
    }

    /// Notes that an image is on this node, so that its metadata is shared until `withdraw`.
    package func keep(_ manifest: Digest) { state.withLock { _ = $0.kept.insert(manifest) } }

    package func withdraw(_ manifest: Digest) { state.withLock { withdraw(manifest, &$0) } }

    private func withdraw(_ manifest: Digest, _ state: inout State) {
        state.kept.remove(manifest)
        guard let shared = state.shared.removeValue(forKey: manifest) else { return }
        state.expiries[manifest] = nil
        view.noteOwn(shared.id, ContentRecord(.gone))
        partTable.remove(shared.id, of: shared.provider)
    }

    fileprivate func shared(_ manifest: Digest) -> SharedMetadata? { state.withLock { $0.shared[manifest] } }

    // MARK: - From peers

    /// Asks trackers for the nodes that share an image's metadata, unless one is known to have the document.
    /// - Parameter isFirst: a pull begins, or has no other source left. Earlier failures no longer count.
    package func seekMetadata(_ document: MetadataDocument, of manifest: Digest, isFirst: Bool) async {
        if isFirst { changeMetadata(of: manifest) { ($0.avoided, $0.hasSlowTrackers) = ([], false) } }
        let began: Duration = now
        guard let shared = shared(manifest), !shared.hasSlowTrackers, !view.isAlone,
            isFirst || !hasSupplier(of: document, shared)
        else { return }
        await trackers.seek([shared.id])
        if now - began > Self.quickTrackers { changeMetadata(of: manifest) { $0.hasSlowTrackers = true } }
        guard isFirst, !hasSupplier(of: document, shared) else { return }
        await trackers.confirm([shared.id], within: trackers.timeToConfirm(since: began), onlyNewcomers: true)
    }

    /// Asks trackers for the suppliers of several layers or registry records, all at once. Earlier failures no longer count.
    package func seekMetadata(named names: [Digest]) async {
        for name in names { changeMetadata(of: name) { $0.avoided = [] } }
        if !view.isAlone { await trackers.seekAndConfirm(names.compactMap { shared($0)?.id }) }
    }

    private func hasSupplier(of document: MetadataDocument, _ shared: SharedMetadata) -> Bool {
        view.state.withLock { [now] state in
            let selector: PeerSelector = state.selector
            return !state.index.suppliers(
                ofChunk: document.chunk, of: SharedMetadata.chunkCount, in: shared.id, for: view.own, now: now
            ) { !shared.avoided.contains($0) && selector.isUsable($0, now: now) }.isEmpty
        }
    }

    /// Fetches a part that a peer's index document names. Nil when the peer does not serve it.
    package func metadataPart(_ number: Int, size: Int, of manifest: Digest, from peer: NodeName) async -> [UInt8]? {
        let time: Duration = PeerSearch.documentTime + .seconds(size / Self.partBytesPerSecond)
        return await metadata(number, of: manifest, from: peer, limit: size, wait: .zero, within: time)
    }

    /// Requests a document from the peers that announce this name, all at once, and returns what they have sent.
    func ask(atMost peers: Int, for document: MetadataDocument, of name: Digest, limit: Int) async -> [[UInt8]] {
        await seekMetadata(named: [name])
        guard let id = shared(name)?.id else { return [] }
        let holders = view.state.withLock { $0.index.standings(of: id) }
            .filter { $0.name != view.own && $0.record.fraction > 0 }
        return await Array(holders.map(\.name).shuffled().prefix(peers)).concurrentMap(width: Self.askedAtOnce) {
            await self.metadata(
                document.rawValue, of: name, from: $0, limit: limit, wait: .zero, within: PeerSearch.documentTime / 2)
        }.compactMap(\.self)
    }

    /// Notes that a peer's document failed its check.
    package func noteWrongMetadata(of manifest: Digest, from peer: NodeName) {
        changeMetadata(of: manifest) { $0.avoided.insert(peer) }
        view.metrics.noteFetchError("peer", "wrong_bytes")
        view.logger.warning("a peer sent corrupt metadata", metadata: ["peer": "\(peer)", "manifest": "\(manifest)"])
    }

    /// Requests a document from one peer, and again while that is busy. Nil when it is not served within `time`.
    fileprivate func metadata(
        _ number: Int, of manifest: Digest, from peer: NodeName, limit: Int, wait: Duration, within time: Duration
    ) async -> [UInt8]? {
        guard let shared = shared(manifest), !shared.avoided.contains(peer), let endpoint = view.endpoint(of: peer)
        else { return nil }
        let part: PeerPart = shared.provider.parts.part(number, limit: UInt64(limit))
        do {
            return try await withPeerTimeout(time, peer) { try await self.download(part, from: endpoint, wait: wait) }
        } catch {
            if let error = error as? PeerError { view.noteFailure(error, of: peer, wait: wait, within: time) }
            changeMetadata(of: manifest) { $0.avoided.insert(peer) }
            return nil
        }
    }

    private func download(_ part: PeerPart, from peer: PeerEndpoint, wait: Duration) async throws -> [UInt8]? {
        while true {
            let bytes: Mutex<[UInt8]> = Mutex([])
            let result: ChunkFetchResult = try await transfers.request(part, from: peer, wait: wait) { piece in
                bytes.withLock { $0.append(contentsOf: piece) }
                return .continue
            }
            switch result {
            case .delivered: return bytes.withLock { $0 }
            case .absent, .refused: return nil
            // That peer's registry is slow, which is no fault of the peer.
            case .busy where part.number == MetadataDocument.layerKeys.rawValue: return nil
            case .busy(let retryAfter, _): try await Task.sleep(for: max(retryAfter, .milliseconds(50)))
            }
        }
    }
}

/// Requests one document from peers, one peer at a time, so that a caller stops at the first answer that it can use.
package struct MetadataSearch: Sendable {
    /// Any peer may be waited for while it derives keys, since it then waits only for the registry.
    private static let keysWait: Duration = .milliseconds(700)

    private let sharing: MetadataSharing
    private let document: MetadataDocument
    private let manifest: Digest
    private let limit: Int
    /// Nil when the metadata is not shared.
    private var search: PeerSearch?

    /// - Parameters:
    ///   - limit: of the document's bytes.
    ///   - mayWait: whether to wait for a peer that is getting the document.
    package init(
        _ sharing: MetadataSharing, for document: MetadataDocument, of manifest: Digest, limit: Int,
        mayWait: Bool = true
    ) {
        (self.sharing, self.document, self.manifest, self.limit) = (sharing, document, manifest, limit)
        guard let id = sharing.shared(manifest)?.id else { return }
        search = PeerSearch(
            .document, mayWait ? .first : .last, number: document.chunk, of: SharedMetadata.chunkCount, in: id,
            within: PeerSearch.documentTime)
    }

    package mutating func next() async -> (peer: NodeName, bytes: [UInt8])? {
        guard var search else { return nil }
        defer { self.search = search }
        while let shared = sharing.shared(manifest),
            let (asked, _) = await sharing.view.next(in: &search, avoiding: shared.avoided)
        {
            let bytes: [UInt8]? = await sharing.metadata(
                document.rawValue, of: manifest, from: asked.peer, limit: limit,
                wait: document == .layerKeys ? Self.keysWait : asked.wait, within: asked.timeout)
            search.note(bytes == nil ? .lacking : .answered, of: asked, now: sharing.view.now)
            if let bytes { return (asked.peer, bytes) }
        }
        return nil
    }
}

import ChunkCore
import Gossip
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization

/// The blobs, pieces and metadata that peers may request, by wire ID. It checks each request's access, passes it to a
/// provider, and announces all but metadata. Thread-safe.
package final class PartTable: Sendable {
    struct Entry {
        let parts: PartSet
        var providers: [any PartProvider] = []
        var announced = ContentRecord(.gone)
        /// When it was last pulled here; nil if it is remembered from an earlier process.
        var pulled: Duration?
        var isFetching: Bool = false
    }

    /// Longest assumed duration of an image's pull.
    private static let maxPullTime: Duration = .seconds(600)

    let entries: Mutex<[WireID: Entry]> = Mutex([:])
    private let view: ClusterView
    private let trackers: Trackers
    let waiting: WaitingRoom

    init(_ view: ClusterView, trackers: Trackers, waiting: WaitingRoom) {
        self.view = view
        self.trackers = trackers
        self.waiting = waiting
    }

    // MARK: - Providers

    /// Shares parts that are not being pulled.
    package func add(_ provider: any PartProvider) {
        entries.withLock { entries in
            insert(provider, &entries)
            refresh(provider.parts.id, &entries)
        }
    }

    /// Shares the parts of one pull. Returns once the trackers have named the other nodes that want them.
    package func join(_ providers: [any PartProvider]) async {
        let areFiles: Bool = providers.contains { $0.parts.kind == .filePieces }
        var ids: [WireID] = []
        entries.withLock { entries in
            for provider in providers {
                let id: WireID = provider.parts.id
                refresh(id, &entries)
                let wasFetching: Bool = entries[id]?.isFetching == true
                insert(provider, &entries)
                entries[id]?.pulled = view.now
                refresh(id, &entries)
                if areFiles || !wasFetching && entries[id]?.isFetching == true { ids.append(id) }
            }
        }
        if ids.isEmpty || areFiles && view.isAlone { return }
        await trackers.seekForDownload(ids, isSmall: providers.allSatisfy(\.parts.isSmall))
        trackers.seekAgain(ids)
    }

    /// Removes one owner's provider. Others with this ID go on serving.
    package func remove(_ id: WireID, of owner: AnyObject) {
        entries.withLock { entries in
            entries[id]?.providers.removeAll { $0.owner === owner }
            refresh(id, &entries)
        }
        wake(id)
    }

    /// Repeats the requests that wait for a part under this ID. Call it after a change of what a provider `expects`.
    func wake(_ id: WireID) { waiting.wake(.parts(id)) }

    private func insert(_ provider: any PartProvider, _ entries: inout [WireID: Entry]) {
        let parts: PartSet = provider.parts
        entries[parts.id]?.providers.removeAll { $0.owner === provider.owner }
        entries[parts.id, default: Entry(parts: parts)].providers.append(provider)
    }

    // MARK: - Announcing

    /// Updates the records that have changed. Returns the IDs whose parts are being fetched.
    func publishChanges() -> Set<WireID> {
        entries.withLock { entries in
            Set(
                entries.compactMap { $0.value.parts.kind.isMetadata ? nil : $0.key }.filter { id in
                    refresh(id, &entries)
                    return entries[id]?.isFetching == true
                })
        }
    }

    /// Updates the records that a peer asks about.
    func publish(_ ids: [WireID]) { entries.withLock { for id in ids { refresh(id, &$0, isRequested: true) } } }

    /// Drops the providers that have ended, and announces what the best of the others has.
    private func refresh(_ id: WireID, _ entries: inout [WireID: Entry], isRequested: Bool = false) {
        guard var entry: Entry = entries[id] else { return }
        guard !entry.parts.kind.isMetadata else {
            if entry.providers.isEmpty { entries[id] = nil }
            return
        }
        var all = entry.providers.map { (provider: $0, residency: $0.residency) }
        let best = all.lazy.filter { $0.residency.state != .lazy }.max { $0.residency.state < $1.residency.state }
        let residency: PartResidency = best?.residency ?? PartResidency(.gone)
        all.removeAll { $0.residency.state == .gone || $0.residency.state == .released && residency.state == .stored }
        if all.count < entry.providers.count { entry.providers = all.map { $0.provider } }

        let record: ContentRecord = Self.record(of: residency, count: best?.provider.parts.count ?? 0)
        assert(!all.isEmpty || record.state == .gone, "parts without a provider are announced")
        let isFile: Bool = entry.parts.kind == .filePieces
        if record != entry.announced || isRequested && !isFile {
            let isRemembered: Bool = !isFile && entry.pulled == nil && record.state != .gone
            if entry.parts.kind == .layerPieces {
                view.noteOwn(ofLayer: id, record, isRemembered: isRemembered)
            } else {
                view.noteOwn(id, record, isRemembered: isRemembered)
            }
        }
        entry.announced = record
        // Only a file's download says when it ends. A pull may need just some of an image's parts.
        let isRecent: Bool = entry.pulled.map { view.now - $0 < Self.maxPullTime } ?? false
        entry.isFetching =
            isFile ? all.contains { $0.residency.state == .active } : isRecent && record.state != .complete
        entries[id] = all.isEmpty ? nil : entry
    }

    private static func record(of residency: PartResidency, count: Int) -> ContentRecord {
        switch residency.state {
        case .gone, .lazy: ContentRecord(.gone)
        case .released, .verified, .stored: ContentRecord(.complete)
        case .queued, .active:
            residency.bits.allSatisfy { $0 == 0 }
                ? ContentRecord(.registered) : ContentRecord(residency: residency.bits, chunkCount: count)
        }
    }

    // MARK: - For peers

    /// A provider from which a peer may request a part.
    private typealias Match = (provider: any PartProvider, number: Int)

    /// Asks the stored copies, and then the most advanced download. A request waits for a part that is on its way, up to
    /// its own limit, and is then told to come again.
    func answer(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer {
        var wait: Duration = min(request.wait, PeerProtocol.maxWait)
        let deadline: Duration = view.now + wait
        func isExpected(_ match: Match) -> Bool { match.provider.expects(match.number) }
        while true {
            let found: [Match] = matches(request, peer)
            // This precedes the reads, since the part may arrive in between.
            let expected: Match? = request.wait > .zero ? found.first(where: isExpected) : nil
            for match in Self.inOrder(found) {
                if let answer = await read(match, request, for: peer, wait: wait) { return answer }
            }
            guard let expected else { return .absent(nil) }
            guard view.now < deadline, !Task.isCancelled else {
                // Nodes ask each peer only once for a native image's part.
                return expected.provider.parts.kind == .nativeParts
                    ? .absent(nil) : .busy(retryAfter: .zero, suppliers: [])
            }
            let hasWaited: Bool = await waiting.wait(for: .parts(request.blob), atMost: deadline - view.now) {
                matches(request, peer).contains(where: isExpected)
            }
            guard hasWaited else { return .busy(retryAfter: WaitingRoom.overloadPause, suppliers: []) }
            wait = max(.zero, deadline - view.now)
        }
    }

    /// Handles a complaint, if it is about a part that the peer may request.
    func check(_ complaint: PeerComplaint, from peer: NodeName) async {
        for (provider, number) in matches(PartRequest(complaint), peer) {
            if provider.parts.kind == .layerPieces {
                view.logger.warning("a peer reported a corrupt layer", metadata: ["peer": "\(peer)"])
            }
            await provider.handleComplaint(about: number, from: peer)
        }
    }

    private func matches(_ request: PartRequest, _ peer: NodeName) -> [Match] {
        let own: NodeName = view.own
        return (entries.withLock { $0[request.blob]?.providers } ?? []).compactMap { provider in
            provider.parts.number(in: request, asker: peer, supplier: own).map { (provider, $0) }
        }
    }

    private static func inOrder(_ matches: [Match]) -> [Match] {
        var stored: [Match] = []
        var download: [Match] = []
        var best: PartResidency.State = .gone
        for match in matches {
            let state: PartResidency.State = match.provider.residency.state
            if state.isStoredCopy {
                stored.append(match)
            } else if state > best {
                best = state
                download = [match]
            }
        }
        return stored + download
    }

    /// Nil if the next provider should be asked.
    private func read(_ match: Match, _ request: PartRequest, for peer: NodeName, wait: Duration) async -> ChunkAnswer?
    {
        let (provider, number): Match = match
        let parts: PartSet = provider.parts
        let part: PeerPart = parts.part(number)
        // As with chunks, only nodes below may ask, so that nodes never wait for each other in a circle.
        let mayFetch: Bool =
            request.fetch && ContentIndex.mayAsk(peer, view.own, parts.id, segment: part.tree ?? UInt64(number))
        // A stored copy that is still being verified is worth another request.
        let isStored: Bool = provider.residency.state.isStoredCopy
        switch await provider.read(number, mayFetch: mayFetch, wait: wait) {
        case .absent: return nil
        case .coming where !mayFetch && wait == .zero && parts.kind != .filePieces && !isStored: return nil
        case .coming: return .busy(retryAfter: .zero, suppliers: [])
        case .here(let file, let offset, let ended):
            let size: UInt64 = parts.kind.isMetadata ? (try? file.size()) ?? 0 : part.size
            if parts.kind.isMetadata, size == 0 { return nil }
            return .found([ChunkBytes(file: file, range: offset..<offset + size)], residency: nil, ended: ended)
        }
    }
}

import ChunkCore
import Gossip
import Logging
import PeerNetwork
import Synchronization

/// The blobs and pieces that peers may request, by wire ID. It announces them, checks each request's access, and passes
/// it to a provider: docs/internals/architecture.md, "What peers may request". Thread-safe.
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

    init(_ view: ClusterView, trackers: Trackers) {
        self.view = view
        self.trackers = trackers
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
        await trackers.seekForDownload(ids)
        trackers.seekAgain(ids)
    }

    /// Removes one owner's provider. Others with this ID go on serving.
    package func remove(_ id: WireID, of owner: AnyObject) {
        entries.withLock { entries in
            entries[id]?.providers.removeAll { $0.owner === owner }
            refresh(id, &entries)
        }
    }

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
                Array(entries.keys).filter { id in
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

    /// Asks the stored copies, and then the most advanced download. Nil if nothing is shared under the request's ID.
    func answer(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer? {
        guard let providers = entries.withLock({ $0[request.blob]?.providers }) else { return nil }
        var stored: [any PartProvider] = []
        var download: [any PartProvider] = []
        var best: PartResidency.State = .gone
        for provider in providers {
            let state: PartResidency.State = provider.residency.state
            if state.isStoredCopy {
                stored.append(provider)
            } else if state > best {
                best = state
                download = [provider]
            }
        }
        for provider in stored + download {
            if let answer = await answer(request, for: peer, from: provider) { return answer }
        }
        return .absent(nil)
    }

    private func answer(_ request: PartRequest, for peer: NodeName, from provider: any PartProvider) async
        -> ChunkAnswer?
    {
        let parts: PartSet = provider.parts
        guard let number = parts.number(in: request, asker: peer, supplier: view.own) else { return nil }
        let part: PeerPart = parts.part(number)
        // As with chunks, only nodes below may ask, so that nodes never wait for each other in a circle.
        let mayFetch: Bool =
            request.fetch && ContentIndex.mayAsk(peer, view.own, parts.id, segment: part.tree ?? UInt64(number))
        let wait: Duration = min(request.wait, PeerProtocol.maxWait)
        // A stored copy that is still being verified is worth another request.
        let isStored: Bool = provider.residency.state.isStoredCopy
        let answer: PartAnswer = await provider.read(number, mayFetch: mayFetch, wait: wait)
        switch answer {
        case .absent: return nil
        case .coming where !mayFetch && wait == .zero && parts.kind != .filePieces && !isStored: return nil
        case .here, .coming: return answer.response(size: part.size)
        }
    }

    /// Handles a complaint, if it is about a part that the peer may request.
    func check(_ complaint: PeerComplaint, from peer: NodeName) async {
        for provider in entries.withLock({ $0[complaint.blob]?.providers }) ?? [] {
            guard let number = provider.parts.number(in: PartRequest(complaint), asker: peer, supplier: view.own) else {
                continue
            }
            if provider.parts.kind != .filePieces {
                view.logger.warning("a peer reported a corrupt layer", metadata: ["peer": "\(peer)"])
            }
            await provider.handleComplaint(about: number, from: peer)
        }
    }
}

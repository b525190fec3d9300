import Catalogue
import ChunkModel
import Gossip
import LinuxSystem
import PeerNetwork
import Synchronization

/// The pieces of models' files, as they are announced and served to peers: docs/internals/formats/peer-protocol.md, "Files of models".
/// A piece is served from a running download, or from the stored blob. Thread-safe.
package final class FileSharing: Sendable {
    private struct Entry {
        let file: SharedFile
        var downloads: [any FileSupplier] = []
        /// The id under which the chunks of the stored file are shared.
        var blob: WireID?
        var announced: ContentRecord = ContentRecord(.gone)

        var download: (any FileSupplier)? { downloads.max { $0.phase < $1.phase } }
    }

    /// Limit of the time between the end of a pull and the opening of its model, in which its downloads still serve.
    private static let handoverTime: Duration = .seconds(10)

    private let entries: Mutex<[WireID: Entry]> = Mutex([:])
    private let view: ClusterView
    private let trackers: Trackers
    private let blobs: SharedBlobs

    init(_ view: ClusterView, trackers: Trackers, blobs: SharedBlobs) {
        (self.view, self.trackers, self.blobs) = (view, trackers, blobs)
    }

    // MARK: - Announcing

    /// Shares downloads until they end. Returns once the trackers have named the other nodes that want these files.
    package func join(_ downloads: [any FileSupplier]) async {
        entries.withLock { entries in
            for download in downloads {
                entries[download.file.id, default: Entry(file: download.file)].downloads.append(download)
            }
        }
        _ = publishChanges()
        guard !view.isAlone, !downloads.isEmpty else { return }
        let ids: [WireID] = downloads.map(\.file.id)
        await trackers.seek(ids)
        // If it is cancelled, the result is no longer needed.
        try? await Task.sleep(for: TrackerSchedule.settling)
        await trackers.seek(ids)
        // A whole file is worth a longer wait than a lazy mount.
        await trackers.confirm(ids, within: Trackers.restorePatience)
        trackers.seekAgain(ids)
    }

    /// Shares a stored file for as long as its chunks are shared under `blob`.
    func noteStored(_ file: SharedFile, as blob: WireID) {
        entries.withLock { $0[file.id, default: Entry(file: file)].blob = blob }
    }

    /// Updates the records that have changed. Returns the ids of the files that are being downloaded.
    func publishChanges() -> Set<WireID> {
        entries.withLock { entries in
            entries = entries.compactMapValues(refreshed)
            return Set(entries.filter { $1.download?.phase == .running }.keys)
        }
    }

    /// Updates the records of these files.
    func publish(_ ids: [WireID]) {
        entries.withLock { entries in for id in ids { entries[id] = entries[id].flatMap(refreshed) } }
    }

    /// Nil when nothing is left to share.
    private func refreshed(_ old: Entry) -> Entry? {
        var entry: Entry = old
        let swarm: Swarm? = swarm(of: entry)
        // A file that is read lazily is not announced: this node would be chosen to fetch pieces, and cannot.
        let isStored: Bool = swarm?.isComplete == true && swarm?.file != nil
        entry.downloads.removeAll { download in
            if case .released(let time) = download.phase { return isStored || .now > time + Self.handoverTime }
            return download.phase == .abandoned
        }
        entry.announced = isStored ? ContentRecord(.complete) : Self.record(of: entry.download)
        if entry.announced != old.announced { view.noteOwn(entry.file.id, entry.announced) }
        return swarm == nil && entry.downloads.isEmpty ? nil : entry
    }

    private static func record(of download: (any FileSupplier)?) -> ContentRecord {
        guard let download else { return ContentRecord(.gone) }
        if download.phase > .running { return ContentRecord(.complete) }
        let bits: [UInt8] = download.residency
        return bits.allSatisfy { $0 == 0 }
            ? ContentRecord(.registered) : ContentRecord(residency: bits, chunkCount: download.file.pieceCount)
    }

    private func swarm(of entry: Entry) -> Swarm? {
        blobs.table.withLock { table in entry.blob.flatMap { table.byID[$0] }.flatMap { table.swarms[$0] } }
    }

    // MARK: - For peers

    /// Nil when no file with the request's id is shared here.
    func answer(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer? {
        guard let entry = entries.withLock({ $0[request.blob] }) else { return nil }
        guard let piece = entry.file.piece(in: request, asker: peer, holder: view.own) else { return .absent(nil) }
        let range: Range<UInt64> = entry.file.range(of: piece)
        if let swarm = swarm(of: entry), let stored = swarm.file,
            entry.file.chunks(of: piece).allSatisfy(swarm.isResident)
        {
            return .found([ChunkBytes(file: stored, range: range)], residency: nil)
        }
        // Only nodes below may ask, so that nodes never wait for each other in a circle.
        let mayFetch: Bool =
            request.fetch && ContentIndex.mayAsk(peer, view.own, request.blob, segment: entry.file.tree(of: piece))
        let wait: Duration = min(request.wait, PeerProtocol.maxWait)
        return await (entry.download?.piece(piece, mayFetch: mayFetch, wait: wait) ?? .absent)
            .response(size: UInt64(range.count))
    }

    /// The chunks of a stored file that a complaint about a piece covers.
    func chunks(in complaint: PeerComplaint, from peer: NodeName) -> (blob: BlobKey, chunks: ClosedRange<Int>)? {
        guard let entry = entries.withLock({ $0[complaint.blob] }),
            let piece = entry.file.piece(in: PartRequest(complaint), asker: peer, holder: view.own),
            let blob = blobs.table.withLock({ table in entry.blob.flatMap { table.byID[$0] } })
        else { return nil }
        return (blob, entry.file.chunks(of: piece))
    }
}

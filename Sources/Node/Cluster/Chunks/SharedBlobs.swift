import Catalogue
import ChunkCore
import Gossip
import Synchronization

/// Keeps the `SharedBlobTable`, and passes its changes on to the content index and to waiting peers. Thread-safe.
final class SharedBlobs: Sendable {
    let table: Mutex<SharedBlobTable>
    private let view: ClusterView
    private let waiting: WaitingRoom

    init(_ view: ClusterView, waiting: WaitingRoom) {
        (self.view, self.waiting) = (view, waiting)
        table = Mutex(SharedBlobTable(own: view.own))
    }

    /// Declares interest in the blobs that are not shared yet.
    func register(_ ids: [WireID]) {
        table.withLock { for id in ids where $0.byID[id] == nil { view.noteOwn(id, ContentRecord(.registered)) } }
    }

    /// Ends the sharing under these ids, and under all ids of `blobs`.
    func withdraw(_ ids: [WireID], and blobs: [BlobKey]) {
        table.withLock { table in
            for id in Set(ids + blobs.flatMap { table.swarms[$0]?.ids.map(\.id) ?? [] }) {
                table.withdraw(id)
                view.noteOwn(id, ContentRecord(.gone))
            }
        }
        waiting.wake(chunksOf: blobs)
    }

    /// Notes that chunks are on their way. Returns the id under which to request them; nil if the blob is not shared.
    func begin(_ chunks: [Int], of blob: BlobKey) -> WireID? {
        table.withLock { [now = view.now] table in
            if table.swarms[blob]?.ids.count ?? 0 > 1 {
                table.swarms[blob]?.chooseID(for: view.own, in: view.state.withLock { $0.index }, now: now)
            }
            for chunk in chunks { table.swarms[blob]?.inFlight[chunk] = now }
            return table.swarms[blob]?.id
        }
    }

    /// Notes that a chunk has become resident, or could not be fetched.
    func end(_ chunk: Int, of blob: BlobKey, isResident: Bool) {
        table.withLock {
            if isResident { $0.swarms[blob]?.setResident(chunk) } else { $0.swarms[blob]?.inFlight[chunk] = nil }
        }
        waiting.wake(.chunk(blob, chunk))
    }

    /// Updates the records under these ids with the chunks that are here. `publishChanges` updates a blob's other ids.
    func publish(_ ids: [WireID]) {
        table.withLock { table in
            for id in ids {
                guard let key = table.byID[id], let swarm = table.swarms[key] else { continue }
                if swarm.ids.count == 1 { publish(key, &table) } else { announce(swarm.record, as: id, of: swarm) }
            }
        }
    }

    /// Updates the records that have changed enough. Returns the ids of the blobs that are being fetched.
    func publishChanges() -> Set<WireID> {
        table.withLock { [now = view.now] table in
            var (news, fetching): ([BlobKey], Set<WireID>) = ([], [])
            for (key, swarm) in table.swarms {
                if swarm.isNews || !swarm.unannounced.isEmpty { news.append(key) }
                if swarm.isFetching(now) { fetching.formUnion(swarm.ids.lazy.map(\.id)) }
            }
            for key in news.sorted(by: { ($0.blob, $0.index) < ($1.blob, $1.index) }) {
                publish(key, &table, isAll: false)
            }
            return fetching
        }
    }

    /// Unless `isAll`, a record that has not changed enough is published only under the new ids.
    private func publish(_ key: BlobKey, _ table: inout SharedBlobTable, isAll: Bool = true) {
        guard let swarm = table.swarms[key] else { return }
        let isForAll: Bool = isAll || swarm.isNews
        if isForAll { table.swarms[key]?.announced = swarm.residentCount }
        table.swarms[key]?.unannounced = []
        let record = swarm.record
        for id in isForAll ? swarm.ids.map(\.id) : swarm.unannounced { announce(record, as: id, of: swarm) }
    }

    private func announce(_ record: ContentRecord, as id: WireID, of swarm: Swarm) {
        if swarm.isOfLayer(id) { view.noteOwn(ofLayer: id, record) } else { view.noteOwn(id, record) }
    }
}

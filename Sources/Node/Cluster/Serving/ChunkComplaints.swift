import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import LinuxSystem
import Logging
import Synchronization

/// Hashes the chunks on disk that a peer found corrupt, and fetches the damaged ones again.
struct ChunkComplaints: Sendable {
    let view: ClusterView
    let blobs: SharedBlobs
    let fetchQueue: FetchEventQueue
    let gate: GateClient

    func check(_ chunks: ClosedRange<Int>, of key: BlobKey, from peer: NodeName) async {
        guard let handle = await fetchQueue.handle(of: key) else { return }
        let checked = await tolerating("cannot verify a chunk that a peer reported") {
            try await gate.verify(handle, first: chunks.lowerBound, count: chunks.count)
        }
        guard let checked else { return }
        let isDamaged: Bool = !checked.bad.isEmpty
        let chunk: Int = checked.bad.first ?? chunks.lowerBound
        view.metrics.events.note(
            .complaint, "\(peer)",
            "chunk \(chunk) of \(key.blob) is " + (isDamaged ? "damaged on this disk" : "intact on this node"))
        view.logger.warning(
            isDamaged
                ? "a peer's report is confirmed: a chunk on disk is damaged"
                : "a peer reported a chunk that is intact on this node",
            metadata: ["peer": "\(peer)", "blob": "\(key.blob)", "chunk": "\(chunk)"])
        guard isDamaged else { return }
        blobs.table.withLock { for chunk in checked.bad { $0.swarms[key]?.clear(chunk) } }
        for chunk in await fetchQueue.repair(key, checked.bad) { blobs.end(chunk, of: key, isResident: true) }
    }
}

import Catalogue
import ChunkCore
import Synchronization

/// Serves the pieces of a model's stored file, for as long as its chunks are shared.
struct StoredFileProvider: PartProvider {
    let file: SharedFile
    /// The ID under which its chunks are shared.
    let blob: WireID
    let blobs: SharedBlobs
    let complaints: ChunkComplaints

    var parts: PartSet { file.parts }
    var owner: AnyObject { blobs }
    private var swarm: Swarm? { blobs.table.withLock { table in table.byID[blob].flatMap { table.swarms[$0] } } }

    var residency: PartResidency {
        PartResidency(swarm.map { $0.isComplete && $0.file != nil ? .stored : .lazy } ?? .gone)
    }

    func read(_ number: Int, mayFetch: Bool, wait: Duration) -> PartAnswer {
        guard let swarm, let stored = swarm.file, file.chunks(of: number).allSatisfy(swarm.isResident) else {
            return .absent
        }
        return .here(stored, from: file.range(of: number).lowerBound) { _ in }
    }

    func handleComplaint(about number: Int, from peer: NodeName) async {
        guard let key = blobs.table.withLock({ $0.byID[blob] }) else { return }
        await complaints.check(file.chunks(of: number), of: key, from: peer)
    }
}

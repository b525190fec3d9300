import Catalogue
import ChunkCore
import FetchScheduling
import PeerNetwork
import Synchronization

/// Keeps the `DeltaPlan` of each blob that is being fetched. A plan is made when a request first could use it. Thread-safe.
package final class DeltaPlans: Sendable {
    package typealias Planner = @Sendable (BlobKey, ChunkIndex) async -> DeltaPlan?

    private struct Entry {
        let task: Task<DeltaPlan?, Never>
        var plan: DeltaPlan?
        var expires: Duration
    }

    /// The time after its last use for which a plan is kept, and that until a blob without one is looked at again.
    private static let lifetime: (found: Duration, none: Duration) = (.seconds(120), .seconds(30))

    package let planner: Mutex<Planner?> = Mutex(nil)
    private let entries: Mutex<[BlobKey: Entry]> = Mutex([:])
    private let view: ClusterView
    private let blobs: SharedBlobs

    init(_ view: ClusterView, blobs: SharedBlobs) { (self.view, self.blobs) = (view, blobs) }

    /// The index of a blob that can be a base, and the share of its chunks that are here.
    package func candidate(_ blob: BlobKey) -> (index: ChunkIndex, share: Double)? {
        blobs.table.withLock { table in
            guard let swarm = table.swarms[blob], swarm.residentCount > 0, swarm.layout.index.file == nil else {
                return nil
            }
            return (swarm.layout.index, Double(swarm.residentCount) / Double(swarm.count))
        }
    }

    /// - Parameter mayWait: false for a blocked reader, which takes only a plan that is ready.
    func plan(for blob: BlobKey, _ index: ChunkIndex, mayWait: Bool) async -> DeltaPlan? {
        guard index.file == nil, let planner: Planner = planner.withLock({ $0 }) else { return nil }
        let entry: Entry = entries.withLock { [now = view.now] entries in
            if entries[blob]?.plan != nil { entries[blob]?.expires = now + Self.lifetime.found }
            if let known: Entry = entries[blob] { return known }
            let task = Task {
                let plan: DeltaPlan? = await planner(blob, index)
                self.entries.withLock { $0[blob]?.plan = plan }
                return plan
            }
            let new = Entry(task: task, expires: now + Self.lifetime.none)
            entries[blob] = new
            return new
        }
        return mayWait ? await entry.task.value : entry.plan
    }

    func expire(at time: Duration) { entries.withLock { $0 = $0.filter { time < $0.value.expires } } }

    /// Nil if none of the chunks has a resident base.
    func offer(_ plan: DeltaPlan, for chunks: Range<Int>, of index: ChunkIndex, to peer: NodeName) -> OfferedDeltas? {
        let wanted: [[Int]] = plan.bases(of: chunks)
        return blobs.table.withLock { table in
            guard let swarm = table.swarms[plan.base] else { return nil }
            let numbers: [[Int]] = wanted.map { $0.filter(swarm.isResident) }
            let (bases, id): ([Int: DeltaBase], WireID) = (swarm.bases(numbers), swarm.commonID)
            guard !bases.isEmpty, let proof = swarm.proof(of: numbers, in: id, asker: table.own, supplier: peer) else {
                return nil
            }
            return OfferedDeltas(
                offer: DeltaOffer(blob: id, proof: proof, bases: numbers), plan: plan, index: index,
                first: chunks.lowerBound, bases: bases, results: view.clusterMetrics.deltas)
        }
    }

    /// The resident chunks of a plan's base that equal chunks of `index`, by the numbers of the latter.
    func copies(of index: ChunkIndex, in plan: DeltaPlan) -> [Int: DeltaBase] {
        guard let swarm: Swarm = blobs.table.withLock({ $0.swarms[plan.base] }) else { return [:] }
        let resident: [Int] = (0..<swarm.count).filter(swarm.isResident)
        let known: [Digest: Int] = Dictionary(resident.map { (swarm.layout.index[$0].digest, $0) }) { $1 }
        return swarm.bases((0..<index.count).map { known[index[$0].digest].map { [$0] } ?? [] })
    }
}

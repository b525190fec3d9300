import Catalogue
import ChunkCore
import PeerNetwork
import Synchronization

/// The earlier build of a layer that this node has, and the bases that each chunk of the new one has in it. Thread-safe.
package final class DeltaPlan: Sendable {
    package static let limit: (chunks: Int, bytes: Int) = DeltaOffer.limit
    /// Failed deltas after which none is requested any more.
    private static let maxFailures: Int = 8

    let base: BlobKey
    private let bases: [[Int]]
    private let failed: Mutex<Set<Int>> = Mutex([])

    package init(base: BlobKey, bases: [[Int]]) { (self.base, self.bases) = (base, bases) }

    func bases(of chunks: Range<Int>) -> [[Int]] {
        failed.withLock { failed in
            chunks.map { $0 >= bases.count || failed.count >= Self.maxFailures || failed.contains($0) ? [] : bases[$0] }
        }
    }

    func noteFailure(of chunk: Int) { failed.withLock { _ = $0.insert(chunk) } }
}

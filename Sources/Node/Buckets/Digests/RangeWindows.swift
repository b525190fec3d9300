import ChunkCore
import Concurrency
import LinuxSystem

/// Divides the ranges in flight among the objects that are being read. Thread-safe.
///
/// The largest object of a model gets nearly all of them. Objects therefore finish one after the other, and in the same
/// order on a node and in the indexer, so that each can be stored and shared while the next is read.
final class RangeWindows: Sendable {
    /// A connection to S3 carries up to about 90 MB/s, and one thread hashes about 1.3 GB/s.
    private static let fullWindow: Int = 16

    /// The ranges beyond one for each object: 128 MiB.
    let extra = SharedAllowance(RangeWindows.fullWindow)
    /// The objects with more than a full window left, by id.
    private let long: Monitor<[Digest: (model: String, size: UInt64, key: String)]> = Monitor([:])

    /// The number of ranges that an object may have in flight. A read that ends must report that none is left.
    @discardableResult
    func window(for object: BucketObject, of model: String, rangesLeft: Int) -> Int {
        let id = object.id
        return long.withLock { long in
            long[id] = rangesLeft > Self.fullWindow ? (model, object.size, object.key) : nil
            let isBehind = long.values.contains {
                $0.model == model && ($0.size > object.size || $0.size == object.size && $0.key < object.key)
            }
            return isBehind && long[id] != nil ? 1 : Self.fullWindow
        }
    }
}

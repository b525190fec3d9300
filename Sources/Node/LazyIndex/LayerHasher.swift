import ChunkCore
import Concurrency
import Integrity

/// Computes the digests of a layer's archive and of its chunks, in the way that is cheapest on this CPU. Its calls block.
/// Not thread-safe.
final class LayerHasher {
    /// Limit of the bytes that wait to be hashed together with others.
    private static let maxWaiting: Int = 4 << 20

    private let hasher: BatchHasher
    /// The archive's hasher if it goes with the chunks, and the bytes that wait for one.
    private var interleaved: ArchiveHasher
    private var unhashed: [UInt8] = []
    /// The archive's hasher on other CPUs.
    private let separate: SideHasher
    /// The chunks that are not hashed yet, and their places in those bytes.
    private var batch: [UInt8] = []
    private var batched: [Range<Int>] = []
    private var digests: [Digest] = []

    /// - Parameter work: its free threads may hash the archive.
    init(_ hasher: BatchHasher, work: WorkQueue?) {
        self.hasher = hasher
        interleaved = ArchiveHasher(hasher)
        separate = SideHasher(on: work)
    }

    func add(archive bytes: UnsafeRawBufferPointer) {
        guard hasher.interleaves else { return separate.update(bytes) }
        if unhashed.count + bytes.count > Self.maxWaiting { hashArchive() }
        unhashed.append(contentsOf: bytes)
    }

    func add(chunk: UnsafeRawBufferPointer) {
        guard hasher.width > 1 else {
            let left = unhashed.withUnsafeBytes { bytes in
                var rest = bytes
                digests.append(interleaved.hash(chunk, along: &rest))
                return rest.count
            }
            return unhashed.removeFirst(unhashed.count - left)
        }
        if batch.count + chunk.count > Self.maxWaiting { hashBatch() }
        batch.reserveCapacity(Self.maxWaiting)
        batched.append(batch.count..<batch.count + chunk.count)
        batch.append(contentsOf: chunk)
    }

    func finish() -> (archive: Digest, chunks: [Digest]) {
        hashArchive()
        hashBatch()
        return (hasher.interleaves ? interleaved.digest : separate.finalize(), digests)
    }

    private func hashArchive() {
        unhashed.withUnsafeBytes { interleaved.update($0) }
        unhashed.removeAll(keepingCapacity: true)
    }

    private func hashBatch() {
        digests += batch.withUnsafeBytes { hasher.hash(batched, of: $0) }
        batch.removeAll(keepingCapacity: true)
        batched = []
    }
}

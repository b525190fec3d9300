import ChunkCore
import ImageFormat
import Integrity
import OCISpec

/// Divides the parts of a lazy index among packs. Value type.
///
/// Readers need different parts: all attestations, the metadata of the layers that they lack, and sometimes no
/// checkpoints. So each of these groups has its own packs, in the order of the layers, and what a reader needs is one
/// range of each.
struct PackWriter {
    struct Pack {
        fileprivate var entries: [PackTable.Entry] = []
        fileprivate(set) var bytes: [UInt8] = []

        var descriptor: Descriptor {
            Descriptor(
                mediaType: LazyIndex.packType, digest: SHA256.hash(bytes), size: UInt64(bytes.count),
                annotations: [LazyIndex.tableAnnotation: PackTable(entries).text])
        }
    }

    /// A larger part has a pack of its own. Readers download packs in parallel.
    static let packSize: Int = 16 << 20
    /// An index up to this size is one pack, since a request costs more than the bytes that a reader does not need.
    static let singlePackSize: Int = 1 << 20

    private var unfinished: [Pack] = [Pack(), Pack(), Pack()]
    private(set) var totalSize: Int = 0

    /// Adds a part. Returns the pack that has no room for it, if any.
    mutating func add(_ bytes: [UInt8], _ kind: LazyIndex.Kind, of diffID: Digest) -> Pack? {
        let group: Int =
            switch kind {
            case .attestation: 0
            case .headers, .chunks: 1
            case .checkpoints: 2
            }
        var full: Pack?
        if !unfinished[group].entries.isEmpty, unfinished[group].bytes.count + bytes.count > Self.packSize {
            (full, unfinished[group]) = (unfinished[group], Pack())
        }
        unfinished[group].entries.append(
            PackTable.Entry(
                diffID: diffID, kind: kind.rawValue, size: UInt64(bytes.count), digest: SHA256.hash(bytes)))
        unfinished[group].bytes += bytes
        totalSize += bytes.count
        return full
    }

    /// The packs that `add` has not returned.
    var rest: [Pack] {
        let packs: [Pack] = unfinished.filter { !$0.entries.isEmpty }
        guard totalSize <= Self.singlePackSize, !packs.isEmpty else { return packs }
        return [Pack(entries: packs.flatMap(\.entries), bytes: packs.flatMap(\.bytes))]
    }
}

import ChunkCore
import ImageFormat

/// Divides the data of a directory into blobs that registries accept.
///
/// Blobs end between parts of files (`FileTree.partSize`), at places that depend only on the sizes of the files and
/// the limit. So the same tree gives the same blobs, and a tree within the limit gives one.
struct BlobSplit {
    /// Number of blobs that the default limit grows to stay within. The rest of `Limits.maxBlobsPerImage` is left for
    /// images that reuse this one.
    private static let preferredMaxBlobs: UInt64 = 100

    /// Limit of a blob as it is stored, and of its raw bytes. zstd grows data by less than 1/64.
    let storedLimit: UInt64
    var rawLimit: UInt64 { storedLimit - storedLimit / 64 }
    /// The range of the tree's data that each blob holds, ascending.
    private(set) var ranges: [Range<UInt64>] = []

    /// `size` is that of the tree's data, and `limit` is `BuildOptions.maxBlobSize`.
    init(_ tree: FileTree, size: UInt64, limit: UInt64?) throws(ImageBuildError) {
        storedLimit = limit ?? max(BuildOptions.defaultMaxBlobSize, size / Self.preferredMaxBlobs)
        var start: UInt64 = 0
        if size > rawLimit {
            for part in ReusePlan.parts(of: tree).sorted(by: { $0.lowerBound < $1.lowerBound })
            where part.upperBound - start > rawLimit && part.lowerBound > start {
                ranges.append(start..<part.lowerBound)
                start = part.lowerBound
            }
        }
        if size > start { ranges.append(start..<size) }
        guard ranges.count <= Limits.maxBlobsPerImage else {
            throw ImageBuildError(
                .limitExceeded,
                "\(size) bytes of data need \(ranges.count) blobs of at most \(storedLimit) bytes, limit "
                    + "\(Limits.maxBlobsPerImage): raise --max-blob-size, or build several images")
        }
    }

    /// The tree with its data on one device for each range.
    func placed(_ tree: FileTree) -> FileTree {
        guard ranges.count > 1 else { return tree }
        return ReusePlan.moving(tree) { part in
            let number: Int = ranges.lastIndex { $0.lowerBound <= part.lowerBound } ?? 0
            return ReusePlan.Location(device: number + 1, offset: part.lowerBound - ranges[number].lowerBound)
        }
    }
}

import ChunkCore
import ImageFormat

/// A plan that divides the data of a new tree into what an earlier image's blobs contain, and what must be stored.
///
/// Whole chunks are stored, with the boundaries that they have in a new image. Parts of files are searched for in the
/// stored chunks as in the earlier blobs. So a tree that is built again on top of its own image finds all its data there, and
/// gives the same image.
struct ReusePlan {
    /// Maximum number of blobs in an image that reuses others, if its data would fit into one. A node fetches two small
    /// parts per blob before its first mount.
    static let maxBlobs = 8

    /// A place on a device of the new image.
    struct Location: Equatable {
        /// From 1. The devices are the kept blobs, followed by those with the fresh chunks.
        let device: Int
        let offset: UInt64
    }

    /// Numbers of the earlier blobs that the new image keeps, ascending.
    let kept: [Int]
    /// Ranges of the new data that must be stored, one per chunk, ascending, for each new blob.
    let fresh: [[Range<UInt64>]]
    private let locations: [Range<UInt64>: Location]

    /// - Parameters:
    ///   - data: the chunks of the new data.
    ///   - parts: ranges of the new data that must each stay in one piece.
    ///   - earlier: the chunks of the earlier image's blobs.
    ///   - split: the blobs that the data would have without reuse.
    init(
        _ data: ChunkIndex, parts: [Range<UInt64>], earlier: [ChunkIndex], split: BlobSplit
    ) throws(ChunkIndex.Invalid) {
        let maxBlobs: Int = min(Self.maxBlobs + split.ranges.count - 1, Limits.maxBlobsPerImage)
        let wanted = Set((0..<data.count).map { data[$0].digest })
        let blobs = earlier.map { KnownBlob($0, wanted) }
        var kept = Array(earlier.indices)
        func place(_ part: Range<UInt64>) -> Location? {
            for (number, blob) in kept.enumerated() {
                if let offset = blobs[blob].offset(of: part, in: data) {
                    return Location(device: number + 1, offset: offset)
                }
            }
            return nil
        }
        var found: [Location?] = []
        var groups: [Group] = []
        while true {
            found = parts.map(place)
            var used = [UInt64](repeating: 0, count: kept.count)
            for (part, place) in zip(parts, found) {
                if let place { used[place.device - 1] += UInt64(part.count) }
            }
            // Drop a blob that is mostly unused. Otherwise all later images would keep it, and nodes that fetch whole
            // images would fetch it.
            groups = Self.groups(of: zip(parts, found).filter { $0.1 == nil }.map(\.0), in: data, split.rawLimit)
            let isCrowded = kept.count + groups.count > maxBlobs
            let leaving = kept.indices.filter { isCrowded || used[$0] * 2 < earlier[kept[$0]].rawSize }
            guard let least = leaving.min(by: { used[$0] < used[$1] }) else { break }
            kept.remove(at: least)
        }
        self.kept = kept
        fresh = groups.map { $0.chunks.map { data[$0].range } }
        var locations: [Range<UInt64>: Location] = [:]
        for (part, known) in zip(parts, found) { locations[part] = known }
        var new: [KnownBlob] = []
        for group in groups {
            // Offsets of the fresh chunks in their blob, by their numbers in `data`.
            var starts: [Int: UInt64] = [:]
            var end: UInt64 = 0
            let chunks = group.chunks.map { number in
                starts[number] = end
                end += UInt64(data[number].size)
                return (end: end, digest: data[number].digest)
            }
            // Search the new blobs like earlier ones, since for the next image they are earlier ones.
            new.append(KnownBlob(try ChunkIndex(chunks: chunks), wanted))
            for part in group.parts {
                let first = data.chunks(covering: part).lowerBound
                let own = starts[first].map { $0 + part.lowerBound - data[first].range.lowerBound }
                let known: Location? = new.indices.lazy.compactMap { [new, kept] number in
                    new[number].offset(of: part, in: data).map { Location(device: kept.count + number + 1, offset: $0) }
                }.first
                locations[part] = known ?? own.map { Location(device: kept.count + new.count, offset: $0) }
            }
        }
        self.locations = locations
    }

    /// The content of one new blob.
    private struct Group {
        var parts: [Range<UInt64>] = []
        /// Numbers of the chunks that cover the parts, ascending, and their size in bytes.
        var chunks: [Int] = []
        var size: UInt64 = 0
    }

    /// Divides parts into blobs of at most `limit` bytes. A chunk that spans the parts of two blobs is in both.
    private static func groups(of parts: [Range<UInt64>], in data: ChunkIndex, _ limit: UInt64) -> [Group] {
        var groups: [Group] = []
        var group: Group = Group()
        for part in parts.sorted(by: { $0.lowerBound < $1.lowerBound }) {
            func missing() -> (chunks: [Int], size: UInt64) {
                let last: Int = group.chunks.last ?? -1
                let chunks: [Int] = data.chunks(covering: part).filter { $0 > last }
                return (chunks, chunks.reduce(0) { $0 + UInt64(data[$1].size) })
            }
            if !group.parts.isEmpty, group.size + missing().size > limit {
                groups.append(group)
                group = Group()
            }
            let (chunks, size) = missing()
            group.parts.append(part)
            group.chunks += chunks
            group.size += size
        }
        return group.parts.isEmpty ? groups : groups + [group]
    }

    /// The ranges on the device that hold parts of files (`FileTree.partSize`).
    static func parts(of tree: FileTree) -> [Range<UInt64>] {
        tree.inodes.flatMap { node -> [Range<UInt64>] in
            guard case .file(let size, let extents) = node.body else { return [] }
            return extents.flatMap { parts(of: $0, size).map(range) }
        }
    }

    private static func parts(of extent: FileTree.Extent, _ size: UInt64) -> [FileTree.Extent] {
        let step = Int(FileTree.partSize(ofFileWith: size)) / Limits.blockSize
        return stride(from: 0, to: Int(extent.count), by: step).map { first in
            var part = extent
            part.fileBlock += UInt32(first)
            part.block += UInt32(first)
            part.count = UInt32(min(step, Int(extent.count) - first))
            return part
        }
    }

    private static func range(_ extent: FileTree.Extent) -> Range<UInt64> {
        let block = UInt64(Limits.blockSize)
        return UInt64(extent.block) * block..<(UInt64(extent.block) + UInt64(extent.count)) * block
    }

    /// The tree with its data at the planned places.
    func placed(_ tree: FileTree) -> FileTree { Self.moving(tree) { locations[$0] } }

    /// The tree with each part of its files at another place.
    static func moving(_ tree: FileTree, to locations: (Range<UInt64>) -> Location?) -> FileTree {
        var tree = tree
        tree.replaceExtents { size, extents in
            var out: [FileTree.Extent] = []
            for var part in extents.flatMap({ Self.parts(of: $0, size) }) {
                guard let place = locations(Self.range(part)) else { preconditionFailure("a part without a place") }
                part.device = UInt16(place.device)
                part.block = UInt32(place.offset / UInt64(Limits.blockSize))
                if let last = out.last, last.device == part.device, last.block + last.count == part.block,
                    last.fileBlock + last.count == part.fileBlock
                {
                    out[out.count - 1].count += part.count
                } else {
                    out.append(part)
                }
            }
            return out
        }
        return tree
    }
}

/// A blob in which data is found by its chunks.
private struct KnownBlob {
    /// Maximum number of places that are tried per part. Runs of zeros have thousands.
    private static let maxLocations = 64

    private let index: ChunkIndex
    /// Numbers of the blob's chunks, by digest.
    private var numbers: [Digest: [Int]] = [:]

    init(_ index: ChunkIndex, _ wanted: Set<Digest>) {
        self.index = index
        for number in 0..<index.count where wanted.contains(index[number].digest) {
            let digest = index[number].digest
            if numbers[digest, default: []].count < Self.maxLocations { numbers[digest, default: []].append(number) }
        }
    }

    /// The offset at which the blob has the bytes of `part`. The chunks that cover the part in `data` must follow each
    /// other in the blob too.
    func offset(of part: Range<UInt64>, in data: ChunkIndex) -> UInt64? {
        let run = data.chunks(covering: part)
        func offset(_ first: Int) -> UInt64? {
            guard first >= 0, first + run.count <= index.count,
                run.allSatisfy({ index[first + $0 - run.lowerBound].digest == data[$0].digest })
            else { return nil }
            return index[first].range.lowerBound + part.lowerBound - data[run.lowerBound].range.lowerBound
        }
        // In an image of the same tree each chunk has the same number, so try that place first.
        if let offset = offset(run.lowerBound) { return offset }
        let locations = run.map { numbers[data[$0].digest] ?? [] }
        guard let rarest = locations.indices.min(by: { locations[$0].count < locations[$1].count }) else { return nil }
        return locations[rarest].lazy.compactMap { offset($0 - rarest) }.first
    }
}

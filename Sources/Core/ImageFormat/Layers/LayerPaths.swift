import ChunkCore

/// Where the data of each path lies on a layer's device. It tells which chunks of an earlier build resemble those of
/// this one, without reading either. A value.
///
/// Paths are kept as hashes, since a collision only makes a delta larger.
package struct LayerPaths: Sendable {
    private struct Entry {
        let path: UInt64
        /// The hash without the words that contain digits, which stays the same when a version or a build ID changes.
        let stem: UInt64
        let device: Range<UInt64>
    }

    /// The distance by which data is expected to move within a file.
    private static let drift: UInt64 = 64 << 10
    /// Limit of files, 32 bytes each. Further ones get no bases.
    private static let maxFiles: Int = 1 << 20

    /// In the order of the device.
    private var files: [Entry] = []
    private var parser = TarParser()

    package init() {}

    /// Reads the next bytes of the layer's headers.
    package mutating func read(headers bytes: UnsafeRawBufferPointer) throws(LayerError) {
        var found: [Entry] = []
        try parser.read(headers: bytes) { entry in
            guard case .file(_, let extents) = entry.kind, let first = extents.first, let last = extents.last else {
                return
            }
            let block = UInt64(Limits.blockSize)
            let (start, end) = (UInt64(first.block) * block, (UInt64(last.block) + UInt64(last.count)) * block)
            let (path, stem): (UInt64, UInt64) = Self.hashes(of: entry.path)
            if start < end { found.append(Entry(path: path, stem: stem, device: start..<end)) }
        }
        files += found.prefix(Self.maxFiles - files.count)
    }

    /// FNV-1a of the letters, digits and slashes, so that `./a`, `/a` and `a` are equal.
    private static func hashes(of path: [UInt8]) -> (path: UInt64, stem: UInt64) {
        func add(_ byte: UInt8, to hash: inout UInt64) { hash = (hash ^ UInt64(byte)) &* 0x100_0000_01B3 }
        let seed: UInt64 = 0xCBF2_9CE4_8422_2325
        var (whole, stem, word, hasDigit): (UInt64, UInt64, UInt64, Bool) = (seed, seed, seed, false)
        for byte in path.drop(while: { $0 == UInt8(ascii: ".") || $0 == UInt8(ascii: "/") }) {
            add(byte, to: &whole)
            let isDigit: Bool = (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(byte)
            if isDigit || (UInt8(ascii: "a")...UInt8(ascii: "z")).contains(byte | 0x20) {
                add(byte, to: &word)
                hasDigit = hasDigit || isDigit
                continue
            }
            if !hasDigit { stem = word }
            if byte == UInt8(ascii: "/") { add(byte, to: &stem) }
            (word, hasDigit) = (stem, false)
        }
        return (whole, hasDigit ? stem : word)
    }

    /// For each chunk of this layer, the chunks of `old` that have most of the same offsets of the same paths, in
    /// ascending order. `matched` counts the bytes of the files that both layers have.
    package func bases(
        of index: ChunkIndex, in old: LayerPaths, _ oldIndex: ChunkIndex, limit: (chunks: Int, bytes: Int)
    ) -> (bases: [[Int]], matched: UInt64) {
        let byPath: [UInt64: Range<UInt64>] = Dictionary(old.files.lazy.map { ($0.path, $0.device) }) { $1 }
        let byStem: [UInt64: Range<UInt64>] = Dictionary(old.files.lazy.map { ($0.stem, $0.device) }) {
            $0.count > $1.count ? $0 : $1
        }
        var overlaps = [[Int: UInt64]](repeating: [:], count: index.count)
        var matched: UInt64 = 0
        for file in files {
            guard let was: Range<UInt64> = byPath[file.path] ?? byStem[file.stem] else { continue }
            matched += UInt64(min(was.count, file.device.count))
            for chunk in index.chunks(covering: file.device) {
                let part: Range<UInt64> = index[chunk].range.clamped(to: file.device)
                let from: UInt64 = part.lowerBound - file.device.lowerBound
                let start: UInt64 = was.lowerBound + from - min(from, Self.drift)
                let near = (start..<was.lowerBound + from + UInt64(part.count) + Self.drift).clamped(to: was)
                guard !near.isEmpty else { continue }
                for base in oldIndex.chunks(covering: near) {
                    overlaps[chunk][base, default: 0] += UInt64(oldIndex[base].range.clamped(to: near).count)
                }
            }
        }
        let bases: [[Int]] = overlaps.map { overlap in
            var room: Int = limit.bytes
            let best: [Int] = overlap.sorted { ($1.value, $0.key) < ($0.value, $1.key) }.map(\.key)
            return best.prefix(limit.chunks).prefix { base in
                room -= oldIndex[base].size
                return room >= 0
            }.sorted()
        }
        return (bases, matched)
    }
}

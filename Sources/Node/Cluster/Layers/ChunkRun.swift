import ChunkCore
import Fetching
import Integrity
import Zstandard

/// A peer's response with consecutive chunks, for a node that has no blob to put them in yet. A value.
struct ChunkRun: Sendable {
    private struct Part {
        /// Nil for raw chunks.
        let frame: PeerFrame?
        var bytes: [UInt8] = []
    }

    private var parts: [Part] = []

    mutating func append(_ piece: UnsafeRawBufferPointer, of frame: PeerFrame?) {
        let continues: Bool = parts.last.map { $0.frame?.size == frame?.size && $0.bytes.count != frame?.size } ?? false
        if !continues { parts.append(Part(frame: frame)) }
        parts[parts.count - 1].bytes.append(contentsOf: piece)
    }

    /// The leading chunks that match the index, and whether the peer is to blame for what follows them. It blocks.
    func verified(_ chunks: Range<Int>, of index: ChunkIndex) -> (bytes: [UInt8], count: Int, isWrong: Bool) {
        var (good, next): ([UInt8], Int) = ([], chunks.lowerBound)
        for part in parts {
            var rest: ArraySlice<UInt8> = part.bytes[...]
            while !rest.isEmpty {
                guard next < chunks.upperBound else { return (good, chunks.count, true) }
                let stored: ArraySlice<UInt8> = rest.prefix(part.frame?.size ?? index[next].size)
                guard let raw = try? Self.decode(stored, part.frame, next, index[next]) else {
                    return (good, next - chunks.lowerBound, part.frame?.deltas == nil)
                }
                good += raw
                (rest, next) = (rest.dropFirst(stored.count), next + 1)
            }
        }
        return (good, next - chunks.lowerBound, next == chunks.lowerBound)
    }

    private static func decode(
        _ stored: ArraySlice<UInt8>, _ frame: PeerFrame?, _ chunk: Int, _ entry: ChunkIndex.Entry
    ) throws -> ArraySlice<UInt8>? {
        var raw: ArraySlice<UInt8> = frame == nil ? stored : ArraySlice(repeating: 0, count: entry.size)
        if let frame {
            let decompressor = try FrameDecompressor()
            let isDecoded: Bool = try stored.withUnsafeBytes { bytes in
                try raw.withUnsafeMutableBytes { output in
                    if let deltas = frame.deltas {
                        return deltas.decode(bytes, of: chunk, into: output, with: decompressor)
                    }
                    try decompressor.decompress(bytes, into: output)
                    return true
                }
            }
            if frame.deltas != nil { return isDecoded ? raw : nil }
        }
        try raw.withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) }
        return raw
    }
}

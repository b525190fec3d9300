import ChunkModel
import Integrity
import Zstandard

/// A peer's response with consecutive chunks, for a node that has no blob to put them in yet. A value.
struct ChunkRun: Sendable {
    private struct Part {
        /// The length of a zstd frame with one chunk; nil for raw chunks.
        let frameSize: Int?
        var bytes: [UInt8] = []
    }

    private var parts: [Part] = []

    mutating func append(_ piece: UnsafeRawBufferPointer, frameSize: Int?) {
        let continues: Bool = parts.last.map { $0.frameSize == frameSize && $0.bytes.count != frameSize } ?? false
        if !continues { parts.append(Part(frameSize: frameSize)) }
        parts[parts.count - 1].bytes.append(contentsOf: piece)
    }

    /// The leading chunks that match the index, and whether anything wrong follows them. It blocks.
    func verified(_ chunks: Range<Int>, of index: ChunkIndex) -> (bytes: [UInt8], count: Int, isWrong: Bool) {
        var (good, next): ([UInt8], Int) = ([], chunks.lowerBound)
        for part in parts {
            var rest: ArraySlice<UInt8> = part.bytes[...]
            while !rest.isEmpty {
                guard next < chunks.upperBound else { return (good, chunks.count, true) }
                let stored: ArraySlice<UInt8> = rest.prefix(part.frameSize ?? index[next].size)
                guard let raw = try? Self.decode(stored, index[next], isFrame: part.frameSize != nil) else {
                    return (good, next - chunks.lowerBound, true)
                }
                good += raw
                (rest, next) = (rest.dropFirst(stored.count), next + 1)
            }
        }
        return (good, next - chunks.lowerBound, next == chunks.lowerBound)
    }

    private static func decode(
        _ stored: ArraySlice<UInt8>, _ entry: ChunkIndex.Entry, isFrame: Bool
    ) throws -> ArraySlice<UInt8> {
        var raw: ArraySlice<UInt8> = isFrame ? ArraySlice(repeating: 0, count: entry.size) : stored
        if isFrame {
            try stored.withUnsafeBytes { frame in
                try raw.withUnsafeMutableBytes { try FrameDecompressor().decompress(frame, into: $0) }
            }
        }
        try raw.withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) }
        return raw
    }
}

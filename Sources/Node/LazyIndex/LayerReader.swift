import ChunkCore
import HTTPTransfer
import ImageFormat
import Integrity

/// Decompresses a layer and takes some chunks out of it.
///
/// Unchecked: one task uses it, for one call after the other.
package final class LayerReader: @unchecked Sendable {
    /// Bytes of the archive that are decompressed at once. They are passed on while they are in the processor's cache.
    private static let step = 128 << 10

    package let decoder: LayerDecoder
    private var extraction: LayerData.Extraction
    /// The chunks that are still to be checked; nil when none are checked.
    private var expected: ArraySlice<ChunkIndex.Entry>?
    /// Bytes of the chunks that were not taken yet, and how many of them may be passed on.
    private var part: [UInt8] = []
    private var ready = 0

    /// - Parameter chunks: if given, each chunk is passed on only when it is complete and has its digest.
    package init(_ decoder: LayerDecoder, _ extraction: LayerData.Extraction, checking chunks: [ChunkIndex.Entry]?) {
        self.decoder = decoder
        self.extraction = extraction
        expected = chunks?[...]
    }

    package var isComplete: Bool { extraction.isComplete && part.isEmpty }

    /// Passes bytes of the chunks on, until all input is used up or they are not taken.
    package func pass(to sink: (UnsafeRawBufferPointer) -> SinkDecision) throws -> SinkDecision {
        while true {
            if ready == 0 { ready = try release() }
            if ready > 0 {
                let decision = part[..<ready].withUnsafeBytes { sink($0) }
                guard decision == .continue else { return decision }
                part.removeFirst(ready)
                ready = 0
            } else if try extraction.isComplete || !decoder.next(Self.step, { extraction.feed($0, into: &part) }) {
                return .continue
            }
        }
    }

    /// The number of bytes that may be passed on next.
    private func release() throws -> Int {
        guard expected != nil else { return part.count }
        guard let entry = expected?.first, part.count >= entry.size else { return 0 }
        try part[..<entry.size].withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) }
        expected?.removeFirst()
        return entry.size
    }
}

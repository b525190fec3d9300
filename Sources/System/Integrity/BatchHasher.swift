import CHashLanes
import ChunkCore

/// Hashes several chunks at once in the lanes of vector registers. Without SHA instructions that is three to five times
/// as fast as one after the other. libcrypto has no public interface for it, and finishes each chunk.
/// Intel's ipsec-mb would add a second large cryptographic library to the root process.
package struct BatchHasher: Sendable {
    package typealias Chunk = (bytes: UnsafeRawBufferPointer, entry: ChunkIndex.Entry)

    /// Uses only libcrypto.
    package static let single: BatchHasher = BatchHasher(kernel: nil)
    /// The vector implementations that this CPU can run, the fastest first.
    package static let vectorized: [BatchHasher] = [hash_lanes_avx512(), hash_lanes_avx2()].compactMap { $0 }
        .map { BatchHasher(kernel: $0) }
    package static let fastest: BatchHasher =
        hash_lanes_pair().map { BatchHasher(kernel: nil, pair: $0) } ?? vectorized.first ?? single

    package static func selected(by mode: HashingMode) -> BatchHasher {
        switch mode {
        case .auto: fastest
        case .batched: vectorized.first ?? single
        case .single: single
        }
    }

    /// Idle lanes cost as much as busy ones, so fewer chunks are left to libcrypto.
    private static let fewestLanes: Int = 3
    private static let blockSize: Int = ResumableSHA256.blockSize

    private let kernel: hash_lanes_kernel?
    private(set) var pair: hash_pair_kernel?

    /// The number of chunks that are hashed at once in vector lanes; 1 without those.
    package var width: Int { kernel == nil ? 1 : Int(HASH_LANES) }

    /// Whether two messages are hashed at once with SHA instructions: see `ArchiveHasher`.
    package var interleaves: Bool { pair != nil }

    /// The same as `ChunkIndex.Entry.hash` for each chunk.
    package func hash(_ chunks: [Chunk]) -> [Digest] {
        if let pair, chunks.count > 1 { return finish(chunks.map { Lane($0.bytes, $0.entry) }, inPairs: pair) }
        guard let kernel, chunks.count >= Self.fewestLanes else { return chunks.map { $0.entry.hash($0.bytes) } }
        return finish(chunks.map { Lane($0.bytes, $0.entry) }, with: kernel)
    }

    /// The SHA-256 of each range of `bytes`.
    package func hash(_ ranges: [Range<Int>], of bytes: UnsafeRawBufferPointer) -> [Digest] {
        let messages = ranges.map { UnsafeRawBufferPointer(rebasing: bytes[$0]) }
        guard let kernel else { return messages.map { SHA256.hash($0) } }
        return finish(messages.map { Lane($0, nil) }, with: kernel)
    }

    private func finish(_ begun: [Lane], with kernel: hash_lanes_kernel) -> [Digest] {
        var lanes: [Lane] = begun
        while true {
            // The longest go first, in turns of 64 KiB, so that all end at about the same time.
            let left: [Int] = lanes.map(\.blocks)
            let busy: [Int] = Array(left.indices.filter { left[$0] > 0 }.sorted { left[$0] > left[$1] }.prefix(width))
            guard busy.count >= Self.fewestLanes, let shortest: Int = busy.last else { break }
            let blocks: Int = min(left[shortest], (64 << 10) / Self.blockSize)
            // Idle lanes repeat the first one.
            let all: [Lane] = (busy + repeatElement(busy[0], count: width - busy.count)).map { lanes[$0] }
            var states: [UInt32] = all.flatMap(\.state)
            kernel(&states, all.compactMap(\.rest.baseAddress), blocks)
            for (place, number) in busy.enumerated() {
                lanes[number].advance(by: blocks, to: Array(states[8 * place..<8 * place + 8]))
            }
        }
        return lanes.map { $0.finish() }
    }

    private func finish(_ begun: [Lane], inPairs kernel: hash_pair_kernel) -> [Digest] {
        var lanes = begun
        // The shortest go last, so that little is left without a partner.
        let order = lanes.indices.sorted { lanes[$0].blocks > lanes[$1].blocks }
        var open = order[0]
        for next in order.dropFirst() {
            let blocks = min(lanes[open].blocks, lanes[next].blocks)
            if let first = lanes[open].rest.baseAddress, let second = lanes[next].rest.baseAddress {
                var (firstState, secondState) = (lanes[open].state, lanes[next].state)
                kernel(&firstState, first, &secondState, second, blocks)
                lanes[open].advance(by: blocks, to: firstState)
                lanes[next].advance(by: blocks, to: secondState)
            }
            if lanes[open].blocks == 0 { open = next }
        }
        return lanes.map { $0.finish() }
    }

    /// A partly hashed chunk.
    private struct Lane {
        private(set) var state: [UInt32]
        private(set) var rest: UnsafeRawBufferPointer
        /// The bytes of the message that `state` covers.
        private var offset: UInt64
        private let endsMessage: Bool

        init(_ bytes: UnsafeRawBufferPointer, _ entry: ChunkIndex.Entry?) {
            let link: ChunkIndex.Link? = entry?.link
            rest = bytes
            endsMessage = link?.isLast ?? true
            offset = if let entry, link?.previous != nil { entry.range.lowerBound } else { 0 }
            let raw: [UInt8] = ResumableSHA256(from: link?.previous, at: offset).state.rawBytes
            state = (0..<8).map { word in raw[4 * word..<4 * word + 4].reduce(0) { $0 << 8 | UInt32($1) } }
        }

        var blocks: Int { rest.count / blockSize }

        mutating func advance(by blocks: Int, to state: [UInt32]) {
            self.state = state
            rest = UnsafeRawBufferPointer(rebasing: rest.dropFirst(blocks * blockSize))
            offset += UInt64(blocks * blockSize)
        }

        func finish() -> Digest {
            guard let reached: Digest = state.map(\.bigEndian).withUnsafeBytes({ Digest(rawBytes: $0) }) else {
                preconditionFailure("a state has 32 bytes")
            }
            var hasher: ResumableSHA256 = ResumableSHA256(from: reached, at: offset)
            hasher.update(rest)
            return endsMessage ? hasher.digest : hasher.state
        }
    }
}

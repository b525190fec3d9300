import ChunkCore
import LinuxSystem

/// The chunks of another blob against which a client can decode deltas: docs/internals/formats/peer-protocol.md,
/// "Deltas". A value.
///
/// Making a delta takes the sender about four times the CPU of compression, on the same threads.
package struct DeltaOffer: Sendable, Equatable {
    /// Limits of the bases of one chunk.
    package static let limit: (chunks: Int, bytes: Int) = (4, 4 << 20)

    package let blob: WireID
    /// Made from the names of all bases. Without it, a response would reveal chunks that the client may not have.
    package let proof: WireID
    /// For each requested chunk, the numbers of its bases in `blob`.
    package let bases: [[Int]]

    package init(blob: WireID, proof: WireID, bases: [[Int]]) {
        (self.blob, self.proof, self.bases) = (blob, proof, bases)
    }

    /// Parses `BLOB PROOF 4+5,,6`. The field is optional, so a malformed one counts as none.
    init?(headerValue: String) {
        let words: [Substring] = headerValue.split(separator: " ")
        guard words.count == 3, let blob = WireID(hex: words[0]), let proof = WireID(hex: words[1]) else { return nil }
        var bases: [[Int]] = []
        for list in words[2].split(separator: ",", omittingEmptySubsequences: false) {
            let numbers: [Int?] = list.split(separator: "+").map { decimal($0) }
            guard bases.count < PeerProtocol.maxCount, numbers.count <= Self.limit.chunks, !numbers.contains(nil)
            else { return nil }
            bases.append(numbers.compactMap(\.self))
        }
        guard bases.contains(where: { !$0.isEmpty }) else { return nil }
        self.init(blob: blob, proof: proof, bases: bases)
    }

    var headerValue: String {
        let lists: [String] = bases.map { $0.map(String.init).joined(separator: "+") }
        return "\(blob.hex) \(proof.hex) \(lists.joined(separator: ","))"
    }
}

/// The bytes of a chunk's bases, in a file that raises no pre-content events.
package struct DeltaBase: Sendable {
    private let file: File
    private let ranges: [Range<UInt64>]

    /// Nil without ranges, or beyond `DeltaOffer.limit`.
    package init?(_ file: File, ranges: [Range<UInt64>]) {
        guard (1...DeltaOffer.limit.bytes).contains(ranges.reduce(0) { $0 + $1.count }) else { return nil }
        (self.file, self.ranges) = (file, ranges)
    }

    /// Reads the ranges into one buffer. It blocks. Nil if they cannot be read.
    package func withBytes<Value>(_ body: (UnsafeRawBufferPointer) -> Value?) -> Value? {
        let buffer = UnsafeMutableRawBufferPointer.allocate(
            byteCount: ranges.reduce(0) { $0 + $1.count }, alignment: 16)
        defer { buffer.deallocate() }
        var rest: Slice<UnsafeMutableRawBufferPointer> = buffer[...]
        for range in ranges {
            let room = UnsafeMutableRawBufferPointer(rebasing: rest.prefix(range.count))
            guard (try? file.readAll(into: room, at: range.lowerBound)) == range.count else { return nil }
            rest = rest.dropFirst(range.count)
        }
        return body(UnsafeRawBufferPointer(buffer))
    }
}

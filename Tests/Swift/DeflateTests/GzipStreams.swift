import CZlib
import Deflate
import Glibc
import TestSupport

/// Whether `output` is all that follows the point in `bytes`. Unoptimized code compares arrays byte by byte.
func isRest(_ output: [UInt8], of bytes: [UInt8], after point: InflatePoint) -> Bool {
    let rest = Array(bytes[Int(point.output)...])
    return output.count == rest.count && memcmp(output, rest, rest.count) == 0
}

/// Kinds of gzip streams that programs write.
enum GzipKind: CaseIterable {
    case fast, best, stored, fixedCodes
    /// Blocks that refer to none before them, as `pigz --independent` writes them.
    case independentBlocks
    /// Blocks that end on a byte, as `pigz` writes them.
    case alignedBlocks
    /// Members of 0 to 9000 bytes, as in estargz layers, which have one per file.
    case manyMembers

    func pack(_ bytes: [UInt8]) -> [UInt8] {
        switch self {
        case .fast: gzip(bytes, level: 1)
        case .best: gzip(bytes, level: 9)
        case .stored: gzip(bytes, level: 0, flush: Z_SYNC_FLUSH)
        case .fixedCodes: gzip(bytes, strategy: Z_FIXED)
        case .independentBlocks: gzip(bytes, flush: Z_FULL_FLUSH)
        case .alignedBlocks: gzip(bytes, flush: Z_SYNC_FLUSH)
        case .manyMembers: members(bytes)
        }
    }

    private func members(_ bytes: [UInt8]) -> [UInt8] {
        var random = SeededGenerator(seed: 5)
        var (out, rest): ([UInt8], ArraySlice<UInt8>) = ([], bytes[...])
        while !rest.isEmpty {
            let size = [0, 1, 700, 9000].randomElement(using: &random) ?? 0
            out += gzip(Array(rest.prefix(size)))
            rest = rest.dropFirst(size)
        }
        return out
    }
}

/// One gzip member, as a rule of small blocks so that there are many boundaries. With `flush`, one flush of that kind per 5000
/// bytes, the first before any byte.
func gzip(
    _ bytes: [UInt8], level: Int32 = 6, memory: Int32 = 1, strategy: Int32 = Z_DEFAULT_STRATEGY, flush: Int32? = nil
) -> [UInt8] {
    var stream = z_stream()
    guard czlib_deflate_init(&stream, level, 15 + 16, memory, strategy) == Z_OK else { return [] }
    defer { deflateEnd(&stream) }
    let flushes = flush.map { flush in stride(from: 0, to: bytes.count, by: 5000).map { ($0, flush) } } ?? []
    let capacity = Int(deflateBound(&stream, uLong(bytes.count))) + 100 * (flushes.count + 1)
    return bytes.withUnsafeBufferPointer { input in
        [UInt8](unsafeUninitializedCapacity: capacity) { output, count in
            stream.next_in = input.baseAddress
            stream.next_out = output.baseAddress
            stream.avail_out = uInt(capacity)
            for (end, flush) in flushes + [(bytes.count, Z_FINISH)] {
                stream.avail_in = uInt(end - Int(stream.total_in))
                deflate(&stream, flush)
            }
            count = Int(stream.total_out)
        }
    }
}

/// Sizes of the pieces in which a stream is fed.
enum Cut: CustomStringConvertible {
    case whole
    case every(Int)
    case random(seed: UInt64)

    func pieces(of bytes: ArraySlice<UInt8>) -> [ArraySlice<UInt8>] {
        let mostAtOnce = [3, 40, 5000, 300_000]
        var random = SeededGenerator(seed: 0)
        if case .random(let seed) = self { random = SeededGenerator(seed: seed) }
        var (out, rest): ([ArraySlice<UInt8>], ArraySlice<UInt8>) = ([], bytes)
        while !rest.isEmpty {
            let size =
                switch self {
                case .whole: rest.count
                case .every(let count): count
                case .random: Int.random(in: 0...(mostAtOnce.randomElement(using: &random) ?? 0), using: &random)
                }
            out.append(rest.prefix(size))
            rest = rest.dropFirst(size)
        }
        return out
    }

    var description: String {
        switch self {
        case .whole: "whole"
        case .every(let count): "pieces of \(count)"
        case .random(let seed): "random pieces, seed \(seed)"
        }
    }
}

/// The result of reading a stream to its end or to an error.
struct Reading {
    var output: [UInt8] = []
    var points: [InflatePoint] = []
    var isAtEnd = false
    var error: DeflateError.Code?

    /// Reads `stream`, which is the whole of it even where `point` is given.
    init(
        _ stream: [UInt8], from point: InflatePoint? = nil, cut: Cut = .whole, limit: UInt64 = 1 << 30,
        pointsEvery spacing: UInt64? = nil
    ) {
        do {
            var reader = try GzipReader(from: point, limit: limit)
            if let spacing { reader.notePoints(every: spacing) }
            defer { points += reader.takePoints() }
            for piece in cut.pieces(of: stream.dropFirst(Int(point?.firstByte ?? 0))) {
                try piece.withUnsafeBytes { try reader.feed($0) { output += $0 } }
                points += reader.takePoints()
            }
            isAtEnd = reader.isAtEnd
        } catch { self.error = (error as? DeflateError)?.code }
    }
}

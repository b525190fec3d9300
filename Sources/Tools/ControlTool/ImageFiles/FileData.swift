import ChunkCore
import Concurrency
import ImageBuild
import ImageFormat

/// A piece of a file that is to be read. `file` is the caller's number for the file.
package struct WantedPiece: Sendable {
    package var file: Int
    package var piece: FilePiece

}

extension ImageFiles {
    /// Takes bytes of a file, which were checked, from an offset on.
    package typealias Taker = @Sendable (_ file: Int, _ offset: UInt64, UnsafeRawBufferPointer) throws -> Void

    /// Requests that may be under way.
    private static let maxRuns = 4

    /// Fetches pieces of files, and passes their bytes on in the order of `pieces`. A chunk that several pieces in a row
    /// share is fetched once. `take` is called on a thread that may block, one call after the other.
    package func read(
        _ pieces: [WantedPiece], progress: @Sendable (_ done: UInt64, _ total: UInt64) -> Void = { _, _ in },
        take: @escaping Taker
    ) async throws {
        let total: UInt64 = pieces.reduce(0) { $0 &+ $1.piece.count }
        var (rest, done): (ArraySlice<WantedPiece>, UInt64) = (pieces[...], 0)
        while let first = rest.first?.piece.device {
            let group: ArraySlice<WantedPiece> = rest.prefix {
                devices[first].isOpenedAlone ? $0.piece.device == first : !devices[$0.piece.device].isOpenedAlone
            }
            try await readTogether(Array(group), progress: { progress(done &+ $0, total) }, take: take)
            done = group.reduce(done) { $0 &+ $1.piece.count }
            rest.removeFirst(group.count)
        }
    }

    /// Opens all devices of the pieces, and reads them.
    private func readTogether(
        _ pieces: [WantedPiece], progress: (_ done: UInt64) -> Void, take: @escaping Taker
    ) async throws {
        var readers: [Int: any ChunkReader] = [:]
        for wanted in pieces where readers[wanted.piece.device] == nil {
            readers[wanted.piece.device] = try await devices[wanted.piece.device].open()
        }
        var runs = ChunkRuns(pieces: pieces, indexes: readers.mapValues(\.index))
        let delivery = ChunkSplitter(pieces, take)
        try await withThrowingTaskGroup(of: (Int, ChunkRuns.Run, [[UInt8]]).self) { group in
            var (begun, delivered, next) = (0, 0, runs.next())
            var ready: [Int: (ChunkRuns.Run, [[UInt8]])] = [:]
            /// Devices that take one call at a time, and have one.
            var busy: Set<Int> = []
            while next != nil || delivered < begun {
                // An OCI layout is read without a wait that a cancellation would end.
                guard !Task.isCancelled else { throw ImageBuildError(.cancelled, "cancelled") }
                while begun < delivered + Self.maxRuns, let run = next, !busy.contains(run.device),
                    let reader = readers[run.device]
                {
                    let number = begun
                    if reader.isSequential { busy.insert(run.device) }
                    group.addTask { (number, run, try await reader.chunks(run.chunks)) }
                    begun += 1
                    next = runs.next()
                }
                guard let (run, chunks) = ready.removeValue(forKey: delivered) else {
                    guard let (number, run, chunks) = try await group.next() else { return }
                    busy.remove(run.device)
                    ready[number] = (run, chunks)
                    continue
                }
                guard let index = readers[run.device]?.index else { return }
                let done = try await work.run {
                    for (number, bytes) in zip(run.chunks, chunks) {
                        try delivery.take(bytes, of: run.device, index[number].range)
                    }
                    return delivery.done
                }
                delivered += 1
                progress(done)
            }
        }
    }
}

/// Adjacent chunks that are fetched together, one such run after the other. A small image may name the same chunks any
/// number of times, so the runs are never all in memory.
private struct ChunkRuns: IteratorProtocol {
    struct Run {
        let device: Int
        var chunks: Range<Int>
        var bytes: Int
    }

    /// Bytes that are fetched together.
    private static let size = 4 << 20

    let pieces: [WantedPiece]
    let indexes: [Int: ChunkIndex]
    /// The next piece, and chunks of the one before it that are in no run yet.
    var piece = 0
    var rest = 0..<0
    /// The last chunk of all runs so far.
    var last: (device: Int, chunk: Int)?

    mutating func next() -> Run? {
        var run: Run?
        while true {
            while rest.isEmpty {
                guard piece < pieces.count else { return run }
                let next = pieces[piece].piece
                rest =
                    indexes[next.device]?.chunks(covering: next.deviceOffset..<next.deviceOffset + next.count) ?? 0..<0
                piece += 1
            }
            let (device, chunk) = (pieces[piece - 1].piece.device, rest.lowerBound)
            // The last chunk of the piece before is there already.
            if last?.device != device || last?.chunk != chunk {
                let bytes = indexes[device]?[chunk].size ?? 0
                if let begun = run {
                    guard begun.device == device, begun.chunks.upperBound == chunk, begun.bytes + bytes <= Self.size
                    else {
                        return run
                    }
                }
                run = Run(
                    device: device, chunks: (run?.chunks.lowerBound ?? chunk)..<chunk + 1,
                    bytes: (run?.bytes ?? 0) + bytes)
                last = (device, chunk)
            }
            rest.removeFirst()
        }
    }
}

/// Divides chunks, which come in the order of the pieces, among the pieces.
private final class ChunkSplitter: @unchecked Sendable {
    // @unchecked: one job after the other uses it.
    private let pieces: [WantedPiece]
    private let taker: ImageFiles.Taker
    private var next = 0
    /// Bytes of the next piece that were passed on, and of all pieces.
    private var passed: UInt64 = 0
    private(set) var done: UInt64 = 0

    init(_ pieces: [WantedPiece], _ taker: @escaping ImageFiles.Taker) {
        self.pieces = pieces
        self.taker = taker
    }

    func take(_ bytes: [UInt8], of device: Int, _ range: Range<UInt64>) throws {
        while next < pieces.count, pieces[next].piece.device == device {
            let piece = pieces[next].piece
            let from = piece.deviceOffset + passed
            guard range.contains(from) else { return }
            let end = min(piece.deviceOffset + piece.count, range.upperBound)
            try bytes.withUnsafeBytes { raw in
                let part = raw[Int(from - range.lowerBound)..<Int(end - range.lowerBound)]
                try taker(pieces[next].file, piece.offset + passed, UnsafeRawBufferPointer(rebasing: part))
            }
            passed += end - from
            done &+= end - from
            guard passed == piece.count else { return }
            next += 1
            passed = 0
        }
    }
}

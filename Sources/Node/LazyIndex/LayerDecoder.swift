import Deflate
import ImageFormat
import OCISpec
import Zstandard

/// Decompresses a layer piece by piece, from its beginning or from a checkpoint in it.
///
/// Unchecked: one task uses it, for one call after the other.
package final class LayerDecoder: @unchecked Sendable {
    /// Bytes that a decoder may need behind a stop, or behind the end of a checkpoint.
    package static let lookahead = SpanReader.lookahead
    /// Limit of bytes of an archive.
    private static let limit: UInt64 = 1 << 40
    /// Compressed bytes that are decompressed at once. gzip makes at most 1,032 bytes of one.
    private static let step = 8 << 10
    /// The same for zstd, which makes up to 128 KiB of four bytes.
    private static let zstdStep: Int = 256

    /// The compression that the media type names, until the layer's first bytes have come.
    private var declared: MediaTypes.LayerCompression?
    private var gzip: SpanReader?
    private var zstd: StreamDecompressor?
    private let largeWindow: LargeWindow
    private var input: [UInt8] = []
    private var taken = 0
    /// Bytes that went in and came out. They are only right for a decoder that began at the beginning.
    private var (stored, archive): (UInt64, UInt64) = (0, 0)
    /// The checkpoints that were found so far; nil when none are noted.
    private var notes: GzipCheckpoints.Notes?
    /// Bytes of the archive between two checkpoints; nil when checkpoints are noted only on demand.
    private var spacing: UInt64?
    /// Points near which checkpoints may be, and the layer's bytes from the first of them on.
    private var points: [InflatePoint] = []
    private var recent: [UInt8] = []
    /// Offsets in the archive before which a checkpoint is to be noted.
    private var wanted: [(offset: UInt64, beginsSegment: Bool)] = []

    /// Bytes of the archive between two points, and their number, when checkpoints are noted on demand. A checkpoint
    /// can be noted as long as no more than 8 MiB have come after it.
    private static let (pointSpacing, maxPoints): (UInt64, Int) = (64 << 10, 128)

    /// The checkpoints that are noted.
    package enum Noting {
        /// One for so many bytes of the archive, and fewer if the compressed layer's `size` is large.
        case every(UInt64, size: UInt64? = nil)
        /// Those that `noteCheckpoint` asks for, as far as the index of a compressed layer of this size has room.
        case onDemand(size: UInt64)
    }

    /// Begins at the beginning of a layer.
    package init(
        _ compression: MediaTypes.LayerCompression, notingCheckpoints noting: Noting? = nil,
        claiming largeWindow: LargeWindow = LargeWindow(for: nil)
    ) throws {
        self.largeWindow = largeWindow
        declared = compression
        try begin(compression)
        guard let noting else { return }
        switch noting {
        case .every(let spacing, let size):
            (self.spacing, notes) = (spacing, GzipCheckpoints.Notes(size: size, isWide: true))
        case .onDemand(let size): notes = GzipCheckpoints.Notes(size: size)
        }
        gzip?.notePoints(every: spacing ?? Self.pointSpacing)
    }

    private func begin(_ compression: MediaTypes.LayerCompression) throws {
        gzip = compression == .gzip ? try SpanReader(from: .start, limit: Self.limit, ignoresTrailingBytes: true) : nil
        zstd = compression == .zstd ? try Self.zstdReader() : nil
    }

    /// Whether a decompressor has rejected its input.
    package static func isDamage(_ error: any Error) -> Bool { error is ZstandardError || error is DeflateError }

    private static func zstdReader() throws -> StreamDecompressor {
        try StreamDecompressor(limit: limit, maxWindowLog: StreamDecompressor.maxLayerWindowLog)
    }

    /// Begins at a checkpoint. The first byte to add is the checkpoint's `firstByte`.
    package init(
        _ compression: MediaTypes.LayerCompression, at checkpoint: GzipCheckpoints.Checkpoint, window: [UInt8],
        claiming largeWindow: LargeWindow = LargeWindow(for: nil)
    ) throws {
        self.largeWindow = largeWindow
        switch compression {
        case .none: break
        case .gzip:
            let headerSize = (checkpoint.headerBits + 7) / 8
            let header = BlockHeader(bytes: Array(window.prefix(headerSize)), bitCount: checkpoint.headerBits)
            let point = InflatePoint(
                output: checkpoint.archive, input: checkpoint.stored, bits: checkpoint.bits,
                header: headerSize > 0 ? header : nil,
                window: Array(window.dropFirst(headerSize)))
            gzip = try SpanReader(from: point, limit: Self.limit, ignoresTrailingBytes: true)
        case .zstd: zstd = try Self.zstdReader()
        }
    }

    /// Adds compressed bytes. `next` must have returned false before.
    package func add(_ bytes: [UInt8]) {
        // Until the compression is known, nothing was taken.
        input = declared == nil ? bytes : input + bytes
        taken = 0
    }

    /// Passes on the next bytes of the archive: about `size` of them, and at most 8 MiB more. False when all input is
    /// used up.
    package func next(_ size: Int, _ take: (UnsafeRawBufferPointer) throws -> Void) throws -> Bool {
        if declared != nil, input.count < MediaTypes.LayerCompression.magicSize { return false }
        if let declared = declared.take(), declared.corrected(by: input) != declared {
            try self.begin(declared.corrected(by: input))
            // A reader that begins at a checkpoint knows only the media type.
            notes = nil
        }
        let begin = archive
        let step: Int = zstd == nil ? Self.step : Self.zstdStep
        while taken < input.count, archive - begin < size {
            let end = min(input.count, taken + step)
            try input.withUnsafeBytes { raw in
                try feed(UnsafeRawBufferPointer(rebasing: raw[taken..<end])) { piece in
                    archive += UInt64(piece.count)
                    if !piece.isEmpty { try take(piece) }
                }
            }
            if notes != nil { try noteCheckpoints(input[taken..<end]) }
            taken = end
        }
        return archive > begin
    }

    private func feed(_ bytes: UnsafeRawBufferPointer, _ take: (UnsafeRawBufferPointer) throws -> Void) throws {
        if gzip != nil {
            try gzip?.feed(bytes, take)
        } else if zstd != nil {
            try zstd?.feed(bytes, take)
            if zstd?.fillsLargeWindow == true, !largeWindow.take() { throw LargeWindow.Unavailable() }
        } else {
            try take(bytes)
        }
    }

    /// Notes the last checkpoint before an offset in the archive, which has come already. Offsets are ascending.
    package func noteCheckpoint(before offset: UInt64, beginsSegment: Bool = false) {
        guard notes != nil else { return }
        if gzip != nil {
            wanted.append((offset, beginsSegment))
        } else if zstd == nil {
            // An archive that is not compressed can be entered anywhere.
            notes?.add(.init(archive: offset, stored: offset))
        }
    }

    /// Notes the checkpoints in bytes that were decompressed now.
    private func noteCheckpoints(_ bytes: ArraySlice<UInt8>) throws {
        stored += UInt64(bytes.count)
        notes?.pass(archive: archive, stored: stored)
        if gzip != nil {
            recent += bytes
            let found = gzip?.takePoints() ?? []
            points += found
            if spacing != nil { wanted += found.map { ($0.output, false) } }
            try noteWanted()
            forget()
        } else if zstd == nil, let spacing, archive % spacing == 0 {
            noteCheckpoint(before: archive)
        }
    }

    /// Notes the checkpoints that are wanted. Each waits for the bytes that show which part of its window is needed.
    private func noteWanted(isAtEnd: Bool = false) throws {
        while let (offset, beginsSegment) = wanted.first {
            if let last = points.lastIndex(where: { $0.output <= offset }) {
                points.removeFirst(last)
                points[0] = points[0].advanced(to: offset, following(points[0]))
                let following = following(points[0]).prefix(InflatePoint.following)
                guard isAtEnd || following.count == InflatePoint.following else { return }
                try note(points[0].thinned(Array(following)), beginsSegment: beginsSegment)
                // On demand, it may be the last point before the next offset too.
                if spacing != nil { points.removeFirst() }
            }
            wanted.removeFirst()
        }
    }

    /// The layer's bytes from a point on, as far as they have come.
    private func following(_ point: InflatePoint) -> ArraySlice<UInt8> {
        recent.suffix(Int(stored - point.firstByte))
    }

    /// Forgets points that are too old, and bytes that no point needs. The next point may share a byte with them.
    private func forget() {
        if wanted.isEmpty { points.removeFirst(max(0, points.count - Self.maxPoints)) }
        let needed = points.first.map { Int(stored - $0.firstByte) } ?? 0
        // Not for each point, since what is left has to be moved.
        if recent.count > 2 * max(needed, Self.step) { recent.removeFirst(recent.count - max(needed, Self.step)) }
    }

    private func note(_ point: InflatePoint, beginsSegment: Bool) throws {
        // The compressor's array has room for the worst case, several times what a window takes, so it is copied.
        let window = try ((point.header?.bytes ?? []) + point.window).withUnsafeBytes {
            try FrameCompressor().compress($0).withUnsafeBytes { Array($0) }
        }
        notes?.add(
            .init(
                archive: point.output, stored: point.input, bits: point.bits,
                headerBits: point.header?.bitCount ?? 0, window: window, beginsSegment: beginsSegment))
    }

    /// The checkpoints that were found, when all of the layer has come.
    package func finishNotes() throws -> GzipCheckpoints.Notes? {
        try noteWanted(isAtEnd: true)
        return notes
    }
}

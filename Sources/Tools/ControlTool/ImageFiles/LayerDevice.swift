import ChunkCore
import Concurrency
import HTTPTransfer
import ImageBuild
import ImageFormat
import Integrity
import LazyIndex
import OCISpec

/// A layer of an OCI image, which is read through its lazy index (docs/internals/formats/lazy.md).
struct LayerDevice: ImageDevice {
    /// Fetches the checkpoints where the layer can be entered.
    typealias Checkpoints = @Sendable () async throws -> [UInt8]

    let layer: OCIImage.Layer
    let index: ChunkIndex
    /// The archive without its file data, compressed with zstd.
    let headers: [UInt8]
    let checkpoints: Checkpoints?
    /// Reads the compressed layer.
    let source: FileDownload.Source
    let work: WorkQueue

    func open() async throws -> any ChunkReader {
        let data = try await work.run { try LayerData(compressedHeaders: headers) }
        var file: [UInt8] = []
        if let checkpoints { file = try await checkpoints() }
        return LayerChunks(self, data, checkpoints: file)
    }
}

/// Takes chunks out of a compressed layer. It goes on where it is, or enters the layer at a checkpoint further on.
private actor LayerChunks: ChunkReader {
    /// How far the layer was read.
    private struct Cursor {
        let reader: LayerReader
        /// The next byte of the compressed layer that is needed.
        var stored: UInt64
        /// The next chunk that the reader passes on.
        var chunk: Int
    }

    /// Bytes that are fetched at once.
    private static let pieceSize: UInt64 = 4 << 20

    nonisolated let index: ChunkIndex
    nonisolated var isSequential: Bool { true }
    private let device: LayerDevice
    private let data: LayerData
    private let checkpointsFile: [UInt8]
    /// Nil when the layer can only be read from its beginning.
    private var checkpoints: GzipCheckpoints?
    private var cursor: Cursor?
    private var bypassesCaches = false

    init(_ device: LayerDevice, _ data: LayerData, checkpoints file: [UInt8]) {
        self.device = device
        self.data = data
        index = device.index
        checkpointsFile = file
        checkpoints = GzipCheckpoints.tableSize(Array(file.prefix(GzipCheckpoints.headSize))).flatMap {
            GzipCheckpoints(decoding: Array(file.prefix($0)))
        }
    }

    func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        do { return try await read(numbers) } catch let error as ImageBuildError { throw error } catch {
            // Either the checkpoint where reading began is wrong, or a mirror or a cache has sent wrong bytes.
            (cursor, checkpoints, bypassesCaches) = (nil, nil, true)
            do { return try await read(numbers) } catch let error as ImageBuildError { throw error } catch {
                throw ImageBuildError(.corruptSource, "layer \(device.layer.descriptor.digest)", cause: error)
            }
        }
    }

    private func read(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        var cursor = try cursor(at: numbers.lowerBound)
        self.cursor = nil
        let end = checkpoints.map { checkpoints in
            let stop = checkpoints.stops(in: numbers.upperBound - 1..<Int.max).first { _ in true }?.stored
            return (stop ?? checkpoints.checkpoint(of: numbers.upperBound - 1).end) + LayerDecoder.lookahead
        }
        var found: [[UInt8]] = []
        while true {
            let (reader, first): (LayerReader, Int) = (cursor.reader, cursor.chunk)
            let chunks: [[UInt8]] = try await device.work.run { try Self.decode(reader, from: first, keeping: numbers) }
            found += chunks.dropFirst(max(0, numbers.lowerBound - first))
            cursor.chunk = min(first + chunks.count, numbers.upperBound - 1)
            if found.count == numbers.count { break }
            try await advance(&cursor, to: end)
        }
        self.cursor = cursor
        return found
    }

    /// The verified chunks from `first` on that the reader's input yields. Those before `numbers` are left empty. The
    /// reader pauses at the last of `numbers`, and so passes that one on again.
    private static func decode(_ reader: LayerReader, from first: Int, keeping numbers: Range<Int>) throws -> [[UInt8]]
    {
        var chunks: [[UInt8]] = []
        do {
            _ = try reader.pass { bytes in
                chunks.append(numbers.contains(first + chunks.count) ? Array(bytes) : [])
                return first + chunks.count < numbers.upperBound ? .continue : .pause
            }
        } catch let error as ChunkMismatch { throw DamagedChunk(number: first + chunks.count, cause: "\(error)") }
        return chunks
    }

    /// The cursor from which a chunk is reached with the fewest bytes.
    private func cursor(at chunk: Int) throws -> Cursor {
        let checkpoint = checkpoints?.checkpoint(of: chunk)
        if let cursor, cursor.chunk <= chunk, cursor.stored >= checkpoint?.firstByte ?? 0 { return cursor }
        let decoder: LayerDecoder
        if let checkpoint {
            guard checkpoint.chunk < index.count, checkpoint.window.upperBound <= checkpointsFile.count else {
                throw DamagedChunk(number: chunk, cause: "its checkpoint is outside the layer")
            }
            let window: [UInt8] = try GzipCheckpoints.window(from: Array(checkpointsFile[checkpoint.window]))
            decoder = try LayerDecoder(device.layer.compression, at: checkpoint, window: window)
        } else {
            decoder = try LayerDecoder(device.layer.compression)
        }
        let reader: LayerReader = LayerReader(
            decoder, .init(index[chunk].range.lowerBound..<index.rawSize, of: data, from: checkpoint?.archive ?? 0),
            checking: (chunk..<index.count).map { index[$0] })
        return Cursor(reader: reader, stored: checkpoint?.firstByte ?? 0, chunk: chunk)
    }

    /// Fetches more input. `end` is the offset in the compressed layer that is probably far enough.
    private func advance(_ cursor: inout Cursor, to end: UInt64?) async throws {
        let layer = device.layer.descriptor
        guard cursor.stored < layer.size else {
            throw DamagedChunk(number: cursor.chunk, cause: "the layer ends before it")
        }
        let far = end.map { $0 > cursor.stored ? $0 : cursor.stored + Self.pieceSize / 16 } ?? layer.size
        let range = cursor.stored..<min(far, cursor.stored + Self.pieceSize, layer.size)
        cursor.reader.decoder.add(try await device.source(range, bypassesCaches))
        cursor.stored = range.upperBound
    }
}

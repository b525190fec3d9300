import ChunkModel
import Concurrency
import HTTPTransfer
import ImageBuild
import ImageFormat
import Integrity
import LazyIndex
import OCISpec

/// A layer of an ordinary image, which is read through its lazy index (docs/internals/formats/lazy.md).
struct LayerDevice: ImageDevice {
    /// Fetches the places where the layer can be entered.
    typealias Places = @Sendable () async throws -> [UInt8]

    let layer: OrdinaryImage.Layer
    let index: ChunkIndex
    /// The archive without its file data, compressed with zstd.
    let headers: [UInt8]
    let places: Places?
    /// Reads the compressed layer.
    let source: FileDownload.Source
    let work: WorkQueue

    func open() async throws -> any ChunkReader {
        let data = try await work.run { try LayerData(compressedHeaders: headers) }
        var file: [UInt8] = []
        if let places { file = try await places() }
        return LayerChunks(self, data, places: file)
    }
}

/// Takes chunks out of a compressed layer. It goes on where it is, or enters the layer at a place further on.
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
    private let placesFile: [UInt8]
    /// Nil when the layer can only be read from its beginning.
    private var places: LayerPlaces?
    private var cursor: Cursor?
    private var bypassesCaches = false

    init(_ device: LayerDevice, _ data: LayerData, places file: [UInt8]) {
        self.device = device
        self.data = data
        index = device.index
        placesFile = file
        places = LayerPlaces.tableSize(Array(file.prefix(LayerPlaces.headSize))).flatMap {
            LayerPlaces(decoding: Array(file.prefix($0)))
        }
    }

    func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        do { return try await read(numbers) } catch let error as ImageBuildError { throw error } catch {
            // Either the place where reading began is wrong, or a mirror or a cache has sent wrong bytes.
            (cursor, places, bypassesCaches) = (nil, nil, true)
            do { return try await read(numbers) } catch let error as ImageBuildError { throw error } catch {
                throw ImageBuildError(.corruptSource, "layer \(device.layer.descriptor.digest)", cause: error)
            }
        }
    }

    private func read(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        var cursor = try cursor(at: numbers.lowerBound)
        self.cursor = nil
        let end = places.map { places in
            let stop = places.stops(in: numbers.upperBound - 1..<Int.max).first { _ in true }?.stored
            return (stop ?? places.place(of: numbers.upperBound - 1).end) + LayerDecoder.lookahead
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
        let place = places?.place(of: chunk)
        if let cursor, cursor.chunk <= chunk, cursor.stored >= place?.firstByte ?? 0 { return cursor }
        let decoder: LayerDecoder
        if let place {
            guard place.chunk < index.count, place.window.upperBound <= placesFile.count else {
                throw DamagedChunk(number: chunk, cause: "its checkpoint is outside the layer")
            }
            let window: [UInt8] = try LayerPlaces.window(from: Array(placesFile[place.window]))
            decoder = try LayerDecoder(device.layer.compression, at: place, window: window)
        } else {
            decoder = try LayerDecoder(device.layer.compression)
        }
        let reader: LayerReader = LayerReader(
            decoder, .init(index[chunk].range.lowerBound..<index.rawSize, of: data, from: place?.archive ?? 0),
            checking: (chunk..<index.count).map { index[$0] })
        return Cursor(reader: reader, stored: place?.firstByte ?? 0, chunk: chunk)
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

import ChunkModel
import Concurrency
import ImageBuild
import ImageFormat
import LazyIndex
import OCISpec
import Zstandard

/// A layer of an ordinary image, which is read through its lazy index (docs/internals/formats/lazy.md).
struct LayerDevice: ImageDevice {
    /// Fetches the places where the layer can be entered.
    typealias Places = @Sendable () async throws -> [UInt8]

    let layer: OrdinaryImage.Layer
    let index: ChunkIndex
    /// The archive without its file data, compressed with zstd.
    let headers: [UInt8]
    let places: Places?
    let reader: any ImageReader
    let work: WorkQueue

    func open() async throws -> any ChunkReader {
        let data = try await work.run {
            var data = LayerData()
            var decompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
            try headers.withUnsafeBytes { raw in
                try decompressor.feed(raw) { piece throws(LayerError) in try data.read(headers: piece) }
            }
            return data
        }
        var file: [UInt8] = []
        if let places { file = try await places() }
        return LayerChunks(self, data, places: file)
    }
}

/// Takes chunks out of a compressed layer. It goes on where it is, or enters the layer at a place further on.
private actor LayerChunks: ChunkReader {
    /// Bytes that are fetched, and decompressed, at once.
    private static let (pieceSize, step) = (UInt64(4 << 20), 1 << 20)

    nonisolated let index: ChunkIndex
    nonisolated var isSequential: Bool { true }
    private let device: LayerDevice
    private let data: LayerData
    private let placesFile: [UInt8]
    /// Nil when the layer can only be read from its beginning.
    private var places: LayerPlaces?
    private var cursor: LayerCursor?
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
        let cursor = try cursor(at: numbers.lowerBound)
        self.cursor = nil
        let end = places.map { places in
            let stop = places.stops(in: numbers.upperBound - 1..<Int.max).first { _ in true }?.stored
            return (stop ?? places.place(of: numbers.upperBound - 1).end) + LayerDecoder.lookahead
        }
        var found: [[UInt8]] = []
        while cursor.chunk < numbers.upperBound {
            let entry = index[cursor.chunk]
            while cursor.bytes.count < entry.size { try await advance(cursor, to: end) }
            if cursor.chunk >= numbers.lowerBound {
                found.append(try DamagedChunk.check(Array(cursor.bytes[..<entry.size]), cursor.chunk, entry))
            }
            cursor.bytes.removeFirst(entry.size)
            cursor.chunk += 1
        }
        self.cursor = cursor
        return found
    }

    /// The cursor from which a chunk is reached with the fewest bytes.
    private func cursor(at chunk: Int) throws -> LayerCursor {
        let place = places?.place(of: chunk)
        if let cursor, cursor.chunk <= chunk, cursor.stored >= place?.firstByte ?? 0 { return cursor }
        guard let place else {
            let decoder = try LayerDecoder(device.layer.compression)
            return LayerCursor(decoder, .init(0..<index.rawSize, of: data, from: 0), stored: 0, chunk: 0)
        }
        guard place.chunk < index.count, place.window.upperBound <= placesFile.count else {
            throw DamagedChunk(number: chunk, cause: "its checkpoint is outside the layer")
        }
        var window: [UInt8] = []
        if !place.window.isEmpty {
            var decompressor = try StreamDecompressor(limit: UInt64(LayerPlaces.maxWindow))
            try placesFile[place.window].withUnsafeBytes { raw in
                try decompressor.feed(raw) { window.append(contentsOf: $0) }
            }
        }
        let range = index[place.chunk].range.lowerBound..<index.rawSize
        return LayerCursor(
            try LayerDecoder(device.layer.compression, at: place, window: window),
            .init(range, of: data, from: place.archive), stored: place.firstByte, chunk: place.chunk)
    }

    /// Reads on. `end` is the offset in the compressed layer that is probably far enough.
    private func advance(_ cursor: LayerCursor, to end: UInt64?) async throws {
        if try await device.work.run({ try cursor.decode(Self.step) }) { return }
        let layer = device.layer.descriptor
        guard cursor.stored < layer.size else {
            throw DamagedChunk(number: cursor.chunk, cause: "the layer ends before it")
        }
        let far = end.map { $0 > cursor.stored ? $0 : cursor.stored + Self.pieceSize / 16 } ?? layer.size
        let range = cursor.stored..<min(far, cursor.stored + Self.pieceSize, layer.size)
        cursor.decoder.add(try await device.reader.part(layer, range, bypassingCaches: bypassesCaches))
        cursor.stored = range.upperBound
    }
}

/// The place in a compressed layer that was reached.
///
/// Unchecked: one task uses it, for one call after the other.
private final class LayerCursor: @unchecked Sendable {
    let decoder: LayerDecoder
    private var extraction: LayerData.Extraction
    /// The next byte of the compressed layer that is needed.
    var stored: UInt64
    /// The next chunk that comes out, and the bytes from its beginning on that have come.
    var chunk: Int
    var bytes: [UInt8] = []

    init(_ decoder: LayerDecoder, _ extraction: LayerData.Extraction, stored: UInt64, chunk: Int) {
        self.decoder = decoder
        self.extraction = extraction
        self.stored = stored
        self.chunk = chunk
    }

    /// False when all input is used up.
    func decode(_ size: Int) throws -> Bool {
        try decoder.next(size) { extraction.feed($0, into: &bytes) }
    }
}

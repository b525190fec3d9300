import ChunkModel
import ImageFormat
import Integrity
import LinuxSystem
import OCISpec
import Zstandard

/// The parts of a lazy index for one layer.
package struct LayerParts: Sendable {
    /// The archive without its file data, compressed with zstd. For a model's file, its record.
    package var headers: [UInt8] = []
    /// The chunk index of the file data; nil when there is none.
    package var chunks: [UInt8]?
    /// The places where the compressed layer can be entered; nil when there are no chunks.
    package var places: [UInt8]?

    /// The unsigned voucher for these parts.
    func voucher(for archive: Digest) -> LayerVoucher {
        LayerVoucher(archive: archive, headers: SHA256.hash(headers), index: chunks.map { SHA256.hash($0) })
    }
}

extension LayerParts {
    private static let piece = 1 << 20

    init(file: FileContent, index: [UInt8]) { self.init(headers: file.record, chunks: index, places: nil) }

    /// Reads a compressed layer once. This blocks. `progress` gets the number of compressed bytes that were read.
    package init(_ layer: OrdinaryImage.Layer, _ file: File, _ progress: (UInt64) throws -> Void) throws {
        let decoder = try LayerDecoder(layer.compression, notingPlaces: .onDemand)
        let compressor = try FrameCompressor()
        var splitter = LayerSplitter()
        var data = LayerData()
        var archive = SHA256()
        var pending: [UInt8] = []
        var ends: [(end: UInt64, digest: Digest)] = []
        var placed = 0

        func add(headers bytes: UnsafeRawBufferPointer) throws {
            try data.read(headers: bytes)
            pending.append(contentsOf: bytes)
            if pending.count >= Self.piece { try compress() }
        }
        func compress() throws {
            headers += try pending.withUnsafeBytes { try compressor.compress($0) }
            pending.removeAll(keepingCapacity: true)
        }
        func add(chunk: UnsafeRawBufferPointer) {
            ends.append(((ends.last?.end ?? 0) + UInt64(chunk.count), SHA256.hash(chunk)))
        }

        /// Has a place noted before each chunk whose beginning has come.
        func notePlaces() {
            while placed <= ends.count, let start = data.archive(from: placed == 0 ? 0 : ends[placed - 1].end) {
                decoder.notePlace(before: start)
                placed += 1
            }
        }

        var done: UInt64 = 0
        while done < layer.descriptor.size {
            let count = Int(min(UInt64(Self.piece), layer.descriptor.size - done))
            decoder.add(try file.bytes(at: done, count: count))
            while try decoder.next(
                Self.piece,
                { piece in
                    archive.update(piece)
                    try splitter.feed(piece, headers: { try add(headers: $0) }, chunk: { add(chunk: $0) })
                    _ = splitter.takeEntries()
                })
            { notePlaces() }
            done += UInt64(count)
            try progress(done)
        }
        try splitter.finish { add(chunk: $0) }
        notePlaces()
        if !pending.isEmpty { try compress() }
        let found = archive.finalize()
        guard found == layer.archive else {
            throw LazyIndexError.wrongArchive(layer: layer.descriptor.digest, expected: layer.archive, found: found)
        }
        guard !ends.isEmpty else { return }
        let index = try ChunkIndex(chunks: ends)
        let sizes = ContentChunker.Parameters.standard
        chunks = index.caibx(sizes: (min: sizes.min, average: sizes.average, max: sizes.max))
        if let notes = try decoder.finishNotes() {
            places = LayerPlaces.file(
                notes, chunks: (0..<index.count).map { data.archive(of: index[$0].range) },
                files: data.files(in: index),
                size: layer.descriptor.size)
        }
    }
}

/// The reason why an index could not be made.
package enum LazyIndexError: Error, CustomStringConvertible {
    case notOrdinary(Digest)
    case wrongArchive(layer: Digest, expected: Digest, found: Digest)
    case cannotSign
    /// A Hub model or a selection of files has no manifest in a registry that an index could refer to.
    case notPublished(Reference)
    case noIndex(String)
    case wrongLayer(expected: Digest, found: Digest)
    case exceedsCache(size: UInt64, limit: UInt64)
    /// The indexer's answer is unusable.
    case indexer(String)

    package var description: String {
        switch self {
        case .notOrdinary(let manifest): "image \(manifest) is a native image: it needs no index"
        case .wrongArchive(let layer, let expected, let found):
            "layer \(layer) unpacks to \(found), but the image's config says \(expected)"
        case .notPublished(let model) where model.isHub:
            "\(model) is not in a registry: an indexer with indexer.store: cluster indexes it after its first mount"
        case .notPublished(let model):
            "\(model) selects files: index the whole artifact, whose index serves every selection"
        case .noIndex(let image): "\(image) has no lazy index to reuse: index it first"
        case .wrongLayer(let expected, let found): "layer \(expected) hashes to \(found)"
        case .exceedsCache(let size, let limit):
            "the index of a layer needs \(size) bytes, but indexer.cacheSize is \(limit)"
        case .indexer(let answer): "unusable response from the indexer: \(answer)"
        case .cannotSign:
            "signing needs the certificate of an indexer and its own key, in PEM: see chunkctl pki issue --indexer"
        }
    }
}

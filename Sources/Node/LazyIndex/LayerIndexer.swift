import ChunkCore
import Concurrency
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
    /// The checkpoints where the compressed layer can be entered; nil when there are no chunks.
    package var checkpoints: [UInt8]?

    /// The unsigned attestation for these parts.
    func attestation(for diffID: Digest) -> LayerAttestation {
        LayerAttestation(diffID: diffID, headers: SHA256.hash(headers), index: chunks.map { SHA256.hash($0) })
    }
}

extension LayerParts {
    init(file: FileContent, index: [UInt8]) { self.init(headers: file.record, chunks: index, checkpoints: nil) }

    /// Reads a compressed layer once. This blocks. `progress` gets the number of compressed bytes that were read.
    package init(_ layer: OCIImage.Layer, _ file: File, _ progress: (UInt64) throws -> Void) throws {
        let indexer = try LayerIndexer(layer)
        var done: UInt64 = 0
        while done < layer.descriptor.size {
            let count = Int(min(UInt64(LayerIndexer.piece), layer.descriptor.size - done))
            try indexer.add(try file.bytes(at: done, count: count))
            done += UInt64(count)
            try progress(done)
        }
        self = try indexer.finish()
    }
}

/// Makes the parts of a layer from its compressed bytes. Its calls block. Not thread-safe.
final class LayerIndexer {
    static let piece = 1 << 20

    private let layer: OCIImage.Layer
    private let decoder: LayerDecoder
    private let compressor: FrameCompressor
    private var splitter = LayerSplitter()
    private var data = LayerData()
    private let hasher: LayerHasher
    /// The headers that are compressed, and those that are not yet.
    private var headers: [UInt8] = []
    private var pending: [UInt8] = []
    private var ends: [UInt64] = []
    /// The number of chunks for which a checkpoint was requested.
    private var placed = 0

    init(_ layer: OCIImage.Layer, hashing: HashingMode = .auto, work: WorkQueue? = nil) throws {
        hasher = LayerHasher(.selected(by: hashing), work: work)
        self.layer = layer
        decoder = try LayerDecoder(layer.compression, notingCheckpoints: .onDemand(size: layer.descriptor.size))
        compressor = try FrameCompressor()
    }

    /// Takes the next compressed bytes.
    func add(_ bytes: [UInt8]) throws {
        decoder.add(bytes)
        while try decoder.next(Self.piece, { try split($0) }) { noteCheckpoints() }
    }

    /// Throws unless the bytes decompressed to the layer's archive.
    func finish() throws -> LayerParts {
        try splitter.finish { add(chunk: $0) }
        noteCheckpoints()
        if !pending.isEmpty { try compress() }
        let (found, digests) = hasher.finish()
        guard found == layer.diffID else {
            throw LazyIndexError.wrongArchive(layer: layer.descriptor.digest, expected: layer.diffID, found: found)
        }
        guard !ends.isEmpty else { return LayerParts(headers: headers) }
        let index = try ChunkIndex(chunks: zip(ends, digests).map { (end: $0, digest: $1) })
        let sizes = ContentChunker.Parameters.standard
        let checkpoints = try decoder.finishNotes().flatMap { notes in
            GzipCheckpoints.file(
                notes, chunks: (0..<index.count).map { data.archive(of: index[$0].range) },
                files: data.files(in: index), size: layer.descriptor.size)
        }
        return LayerParts(
            headers: headers, chunks: index.caibx(sizes: (min: sizes.min, average: sizes.average, max: sizes.max)),
            checkpoints: checkpoints)
    }

    private func split(_ bytes: UnsafeRawBufferPointer) throws {
        hasher.add(archive: bytes)
        try splitter.feed(bytes, headers: { try add(headers: $0) }, chunk: { add(chunk: $0) })
        _ = splitter.takeEntries()
    }

    private func add(headers bytes: UnsafeRawBufferPointer) throws {
        try data.read(headers: bytes)
        pending.append(contentsOf: bytes)
        if pending.count >= Self.piece { try compress() }
    }

    private func compress() throws {
        headers += try pending.withUnsafeBytes { try compressor.compress($0) }
        pending.removeAll(keepingCapacity: true)
    }

    private func add(chunk: UnsafeRawBufferPointer) {
        ends.append((ends.last ?? 0) + UInt64(chunk.count))
        hasher.add(chunk: chunk)
    }

    /// Has a checkpoint noted before each chunk whose beginning has come.
    private func noteCheckpoints() {
        func offset(of chunk: Int) -> UInt64 { chunk > 0 ? ends[chunk - 1] : 0 }
        func segment(of chunk: Int) -> UInt64 { offset(of: chunk) / GzipCheckpoints.segmentBytes }
        while placed <= ends.count, let start = data.archive(from: offset(of: placed)) {
            decoder.noteCheckpoint(before: start, beginsSegment: segment(of: placed) != segment(of: placed - 1))
            placed += 1
        }
    }
}

/// The reason why an index could not be made.
package enum LazyIndexError: Error, CustomStringConvertible {
    case notOCIImage(Digest)
    case wrongArchive(layer: Digest, expected: Digest, found: Digest)
    case cannotSign
    case malformedFile(String, problem: String)
    /// A Hub model or a selection of files has no manifest in a registry that an index could refer to.
    case notPublished(Reference)
    case noIndex(String)
    case wrongLayer(expected: Digest, found: Digest)
    case exceedsCache(size: UInt64, limit: UInt64)
    /// The indexer's answer is unusable.
    case indexer(String)

    package var description: String {
        switch self {
        case .notOCIImage(let manifest): "image \(manifest) is a native image: it needs no index"
        case .wrongArchive(let layer, let expected, let found):
            "layer \(layer) unpacks to \(found), but the image's config says \(expected)"
        case .notPublished(let model) where !model.isInRegistry:
            "\(model) is not in a registry: the cluster's indexer indexes it after its first mount"
        case .notPublished(let model):
            "\(model) selects files: index the whole artifact, whose index serves every selection"
        case .noIndex(let image): "\(image) has no lazy index to reuse: index it first"
        case .wrongLayer(let expected, let found): "layer \(expected) hashes to \(found)"
        case .exceedsCache(let size, let limit):
            "the index of a layer needs \(size) bytes, but indexer.cacheSize is \(limit)"
        case .indexer(let answer): "unusable response from the indexer: \(answer)"
        case .malformedFile(let path, let problem): "\(path): \(problem)"
        case .cannotSign:
            "signing needs the certificate of an indexer and its own key, in PEM: see chunkctl pki issue --indexer"
        }
    }
}

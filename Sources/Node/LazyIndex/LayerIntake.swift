import ChunkCore
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import OCISpec

/// Indexes a layer while it is uploaded. A layer that fits the backlog waits on disk, so that its node can go on to the
/// next. A larger one holds its node back anyway, and passes through a ring in memory. Every call blocks.
///
/// Unchecked: `store` uses only the file, and the other calls are made one after the other.
final class LayerIntake: @unchecked Sendable {
    static let ringSize: UInt64 = 16 << 20

    /// Bytes of the file.
    let capacity: UInt64
    private let layer: IndexProtocol.Layer
    private let file: File
    private let hasher: SideHasher
    /// Nil for a layer that is only hashed.
    private var indexer: Result<LayerIndexer, any Error>?

    /// - Parameters:
    ///   - backlog: limit of the file, a whole number of pieces.
    ///   - needsIndex: false if the upload only proves that a node has the layer.
    ///   - work: its free threads hash the layer and its archive.
    init(
        _ layer: IndexProtocol.Layer, backlog: UInt64, needsIndex: Bool, work: WorkQueue, in directory: String
    ) throws {
        hasher = SideHasher(on: work)
        self.layer = layer
        if layer.size > backlog {
            capacity = min(backlog, Self.ringSize)
            file = try File.memory(name: "upload")
        } else {
            capacity = layer.size
            let path: String = directory + "/upload"
            file = try File(path: path, flags: O_RDWR | O_CREAT | O_TRUNC | O_NOFOLLOW)
            // The file is gone when it is closed, however this ends.
            unlink(path)
        }
        let described = OCIImage.Layer(
            descriptor: Descriptor(mediaType: "", digest: layer.digest, size: layer.size),
            compression: layer.compression, diffID: layer.diffID)
        if needsIndex { indexer = .success(try LayerIndexer(described, work: work)) }
    }

    /// Overwrites the piece `capacity` bytes before, which must have been read.
    func store(_ piece: [UInt8], at offset: UInt64) throws { try file.writeAll(piece, at: offset % capacity) }

    /// Hashes and indexes the next piece, and returns its end. After an error in the archive it only hashes, since the
    /// digest tells whether the layer or its sender is at fault.
    func read(at offset: UInt64) throws -> UInt64 {
        let count = min(UInt64(IndexProtocol.pieceSize), layer.size - offset)
        let piece = try file.bytes(at: offset % capacity, count: Int(count))
        piece.withUnsafeBytes { hasher.update($0) }
        if case .success(let running) = indexer {
            do { try running.add(piece) } catch { indexer = .failure(error) }
        }
        return offset + count
    }

    /// Throws unless the pieces were the layer.
    func verify() throws {
        let found = hasher.finalize()
        guard found == layer.digest else { throw LazyIndexError.wrongLayer(expected: layer.digest, found: found) }
    }

    /// Nil for a layer that was only hashed.
    func finish() throws -> LayerParts? { try indexer.take()?.get().finish() }
}

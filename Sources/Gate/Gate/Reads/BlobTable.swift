import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The blobs that the gate serves, by handle and by key. Thread-safe.
final class BlobTable: Sendable {
    private struct State {
        var byHandle: [UInt32: OpenBlob] = [:]
        var nextHandle: UInt32 = 0
        var byKey: [ResidencyMap.Key: OpenBlob] = [:]
    }

    /// Limit of images on disk. Each takes one frame of the answer to `list`, and all frames must fit in the outbox.
    private static let maxImages = 4096
    /// Limit of open blobs. The supervisor holds two descriptors per blob, besides the groups, the journal and two
    /// listeners.
    private static let maxBlobs = (SupervisorProtocol.maxKept - 64) / 2
    /// Limit of chunks in all open blobs. Each takes 4 bytes for its end and 3 bits for its state, so 70 MB of memory.
    /// In chunks of 512 KiB this is 8 TiB.
    private static let maxChunks = 16 << 20
    /// Limit of chunks of a new image, so that none fills the table: half of it, and the last chunks of a model's files.
    private static let maxChunksPerImage: Int = maxChunks / 2 + Limits.maxFilesPerModel
    /// Bytes per chunk in a chunk index.
    static let indexEntrySize: Int = 40

    private let state = Mutex(State())
    private let engine: any Engine
    private let images: ImageStore
    private let counters: GateCounters
    private let trimmer: CacheTrimmer

    init(engine: any Engine, images: ImageStore, counters: GateCounters, trimmer: CacheTrimmer) {
        (self.engine, self.images, self.counters, self.trimmer) = (engine, images, counters, trimmer)
    }

    /// Loads an image and serves its blobs.
    func load(_ digest: Digest) throws(StoreError) -> StoredImage {
        let image = try images.image(digest)
        for blob in image.blobs where open(blob).blob.mapCondition != .good { counters.add(.mapFallbacks) }
        return image
    }

    /// The blob that an address names; nil when the handle is unknown or the chunk is past the end.
    subscript(address: GateProtocol.ChunkAddress) -> OpenBlob? {
        guard let open = self[address.blob], Int(address.chunk) < open.blob.boundaries.count else { return nil }
        return open
    }

    subscript(handle: UInt32) -> OpenBlob? {
        state.withLock { $0.byHandle[handle] }
    }

    var all: [OpenBlob] { state.withLock { Array($0.byHandle.values) } }

    func contains(_ key: ResidencyMap.Key) -> Bool { state.withLock { $0.byKey[key] != nil } }

    /// The number of chunks in these chunk indexes, or slightly more.
    static func chunkCount(of indexes: some Sequence<File>) throws(StoreError) -> Int {
        var chunks: Int = 0
        for index in indexes {
            let size: UInt64 = try attempt("chunk index") { () throws(SystemError) in try index.size() }
            chunks += Int(min(size, UInt64(Limits.maxChunkIndexSize))) / indexEntrySize
        }
        return chunks
    }

    static func requireShare(chunks: Int, of image: Digest) throws(StoreError) {
        guard chunks > maxChunksPerImage else { return }
        throw StoreError(.limit, "image \(image) has \(chunks) chunks, limit \(maxChunksPerImage)", errno: EFBIG)
    }

    /// Throws unless one more image fits, with these new blobs and chunks. ENOSPC makes chunkd remove unused images.
    func requireRoom(blobs: Int = 0, chunks added: Int = 0, besides images: Int) throws(StoreError) {
        let open: [OpenBlob] = all
        let chunks: Int = open.reduce(added) { $0 + $1.blob.boundaries.count }
        let tables: [(name: String, count: Int, limit: Int)] = [
            ("images", images + 1, Self.maxImages), ("layers and blobs", open.count + blobs, Self.maxBlobs),
            ("chunks", chunks, Self.maxChunks),
        ]
        guard let full = tables.first(where: { $0.count > $0.limit }) else { return }
        throw StoreError(
            .limit, "too many \(full.name) on this node (limit \(full.limit)): unmount, unpin or remove some images",
            errno: ENOSPC)
    }

    /// The open blob for `blob`, made and served by its shard when it is new.
    func open(_ blob: Blob) -> OpenBlob {
        state.withLock { state in
            if let open = state.byKey[blob.key] { return open }
            let open = OpenBlob(handle: state.nextHandle, blob: blob, engine: engine, trimmer: trimmer)
            state.nextHandle += 1
            state.byHandle[open.handle] = open
            state.byKey[blob.key] = open
            engine.serve(open)
            return open
        }
    }

    /// Forgets a removed blob; its handle is never used again.
    func close(_ blob: Blob) -> OpenBlob? {
        state.withLock { state in
            guard let open = state.byKey.removeValue(forKey: blob.key) else { return nil }
            state.byHandle[open.handle] = nil
            engine.forget(open)
            return open
        }
    }
}

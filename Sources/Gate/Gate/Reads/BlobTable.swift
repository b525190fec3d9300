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
    /// Bytes per chunk in a chunk index.
    private static let indexEntrySize = 40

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

    /// Refuses a new image when its chunk indexes would make this process hold too much. ENOSPC makes chunkd remove
    /// unused images.
    func requireRoom(for indexes: ArraySlice<File>, besides images: Int) throws(StoreError) {
        var chunks: Int = 0
        for index in indexes {
            do throws(SystemError) {
                chunks += Int(min(try index.size(), UInt64(Limits.maxChunkIndexSize))) / Self.indexEntrySize
            } catch { throw StoreError(error, "chunk index") }
        }
        try requireRoom(blobs: indexes.count, chunks: chunks, besides: images)
    }

    func requireRoom(forFileOf chunks: Int) throws(StoreError) { try requireRoom(blobs: 1, chunks: chunks, besides: 0) }

    private func requireRoom(blobs: Int, chunks added: Int, besides images: Int) throws(StoreError) {
        let open: [OpenBlob] = all
        let chunks: Int = open.reduce(added) { $0 + $1.blob.boundaries.count }
        guard images < Self.maxImages, open.count + blobs <= Self.maxBlobs, chunks <= Self.maxChunks else {
            throw StoreError(
                .limit,
                "too many images on this node: \(images) (at most \(Self.maxImages)), \(open.count) blobs "
                    + "(\(Self.maxBlobs)), \(chunks) chunks (\(Self.maxChunks)); remove some", errno: ENOSPC)
        }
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

import ChunkModel
import Glibc
import LinuxSystem
import PreContent
import Synchronization

/// The blobs that the gate serves, by handle and by key. Thread-safe.
package final class BlobTable: Sendable {
    private struct State {
        var byHandle: [OpenBlob?] = []
        var byKey: [ResidencyMap.Key: OpenBlob] = [:]
        var byInode: [UInt64: OpenBlob] = [:]
    }

    /// Limit of images on disk. Each takes one frame of the answer to `list`, and all frames must fit in the outbox.
    private static let maxImages = 4096
    /// Limit of open blobs. The keeper holds two descriptors per blob, besides the groups, the journal and two
    /// listeners.
    private static let maxBlobs = (KeeperProtocol.maxKept - 64) / 2
    /// Limit of chunks in all open blobs. Each takes 4 bytes for its end and 3 bits for its state, so 70 MB of memory.
    /// In chunks of 512 KiB this is 8 TiB.
    private static let maxChunks = 16 << 20
    /// Bytes per chunk in a chunk index.
    private static let indexEntrySize = 40

    private let state = Mutex(State())
    private let shards: [Shard]
    /// The device files of the blobs, with the engine that has them.
    private let files: DeviceFiles?

    init(shards: [Shard], files: DeviceFiles?) {
        (self.shards, self.files) = (shards, files)
        // Mounts of an earlier process.
        if files != nil, (try? LoopDevice.all())?.contains(where: { $0.backing.hasPrefix("/chunkd-") }) ?? true {
            noteLoopDevices()
        }
    }

    func noteLoopDevices() { files?.noteLoopDevices() }

    var hasNoDeviceFiles: Bool { files == nil }

    var hasLoopDevices: Bool { files?.isUnderLoopDevices == true }

    /// Does what may have to wait for reads of device files, as a mount and an unmount do (docs/internals/kernel.md, law 24).
    func aside<Value: Sendable>(_ body: @escaping @Sendable () throws(SystemError) -> Value) throws(SystemError)
        -> Value
    {
        hasNoDeviceFiles ? try body() : try Thread.aside(body)
    }

    /// The path that a mount is given for a blob. A complete blob needs no process of ours, so its own file may be given.
    func devicePath(_ blob: Blob, asItself: Bool) -> String {
        guard let files, !asItself else { return blob.path }
        return files.path(blob.deviceName)
    }

    /// The blob whose file has this number.
    subscript(inode inode: UInt64) -> OpenBlob? { state.withLock { $0.byInode[inode] } }

    /// The blob that an address names; nil when the handle is unknown or the chunk is past the end.
    subscript(address: GateProtocol.ChunkAddress) -> OpenBlob? {
        guard let open = self[address.blob], Int(address.chunk) < open.blob.boundaries.count else { return nil }
        return open
    }

    subscript(handle: UInt32) -> OpenBlob? {
        state.withLock { Int(handle) < $0.byHandle.count ? $0.byHandle[Int(handle)] : nil }
    }

    /// All open blobs, in handle order.
    var all: [OpenBlob] { state.withLock { $0.byHandle.compactMap { $0 } } }

    /// The shard of a file. The inode decides, not Hasher: after a restart the file must have the same group, which has
    /// its mark.
    func shard(for identity: FileIdentity) -> Shard { shards[Int(identity.inode % UInt64(shards.count))] }

    /// Refuses a new image when its chunk indexes would make this process hold too much. ENOSPC makes chunkd remove
    /// unused images.
    func requireRoom(for indexes: ArraySlice<File>, besides images: Int) throws(StoreError) {
        let open = all
        var chunks = open.reduce(0) { $0 + $1.blob.boundaries.count }
        for index in indexes {
            do throws(SystemError) {
                chunks += Int(min(try index.size(), UInt64(Limits.maxChunkIndexSize))) / Self.indexEntrySize
            } catch { throw StoreError(error, "chunk index") }
        }
        guard images < Self.maxImages, open.count + indexes.count <= Self.maxBlobs, chunks <= Self.maxChunks else {
            throw StoreError(
                .limit,
                "too many images on this node: \(images) (at most \(Self.maxImages)), \(open.count) blobs "
                    + "(\(Self.maxBlobs)), \(chunks) chunks (\(Self.maxChunks)); remove some", errno: ENOSPC)
        }
    }

    private func means(for shard: Shard) -> BlobGuard {
        if let files { return .devices(files) }
        guard let group = shard.group else { preconditionFailure("a gate without an engine") }
        return .mark(group)
    }

    /// The open blob for `blob`, made and served by its shard when it is new.
    func open(_ blob: Blob) -> OpenBlob {
        state.withLock { state in
            if let open = state.byKey[blob.key] { return open }
            let shard = shard(for: blob.inode)
            let open = OpenBlob(
                handle: UInt32(state.byHandle.count), blob: blob, shard: shard, means: means(for: shard))
            state.byHandle.append(open)
            state.byKey[blob.key] = open
            state.byInode[blob.inode.inode] = open
            files?.serve(
                blob.deviceName, inode: blob.inode.inode,
                size: Blob.backingSize(blob.boundaries.rawSize), data: blob.reader)
            shard.serve(open)
            return open
        }
    }

    /// Forgets a removed blob; its handle is never used again.
    func close(_ blob: Blob) -> OpenBlob? {
        state.withLock { state in
            guard let open = state.byKey.removeValue(forKey: blob.key) else { return nil }
            state.byHandle[Int(open.handle)] = nil
            state.byInode[open.blob.inode.inode] = nil
            files?.forget(inode: open.blob.inode.inode)
            open.shard.forget(open)
            return open
        }
    }
}

import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Allocates the disk space for the absent chunks of an image, so that no other writer can take it. Thread-safe.
///
/// Without fallocate(2), the promised bytes count against later reservations. Writing zeros instead would race with
/// fills. On a full xfs, fallocate(2) fails even for allocated ranges, so a reserved blob is not allocated again.
final class Reservations: Sendable {
    /// Whether chunkd hydrates the images of containers. chunksnap then gets none whose space cannot be reserved.
    let areRequired = Atomic<Bool>(false)
    private let store: Store
    private let blobs: BlobTable
    /// Allocates without `ImageAdmin.turn`, since that takes as long as an image is large.
    private let thread = WorkerPool("reserve", threads: 1...1, capacity: 256)
    /// Bytes that were allocated on btrfs, whose statfs(2) may count them as free until the next commit. The lock is held
    /// from the measurement to the allocation.
    private let uncommitted = Mutex<UInt64>(0)

    init(store: Store, blobs: BlobTable) { (self.store, self.blobs) = (store, blobs) }

    func start() throws(SystemError) { try thread.start() }

    /// Reserved bytes that no chunk has filled yet.
    var unwrittenBytes: UInt64 {
        blobs.all.map(\.blob).filter { !$0.isComplete }.reduce(0) { sum, blob in
            let absent = blob.absentBytes
            let unallocated = tolerating("cannot measure a blob") { try blob.unallocatedBytes() }
            return sum + absent - min(absent, unallocated ?? absent)
        }
    }

    /// Carries out `reserve` for chunkd. The caller holds the turn.
    func reserve(_ keys: [ResidencyMap.Key], answer: @escaping @Sendable (GateProtocol.Event) -> Void)
        throws(StoreError)
    {
        let wanted: [Blob] = try keys.map(store.blobs.blob)
        if try Self.neededBytes(of: wanted) == 0 { return answer(.done()) }
        let isQueued = thread.add { [self] in
            do throws(StoreError) { answer(.done(try reserve(wanted))) } catch {
                answer(.refused(error.errno, error.message))
            }
        }
        guard isQueued else { throw StoreError(.busy, "too many reservations are pending", errno: EAGAIN) }
    }

    /// Replaces the blobs that are read on demand. `files` has their names and `quota.minFree`, or is empty if there are none.
    func setExceptions(_ files: [File]) throws(StoreError) {
        var names: Set<Digest> = []
        var percent = 0
        if let list = files.first {
            names = try StoreFiles.digests(in: list)
            let text = try attempt("read a percentage") { () throws(SystemError) in
                try files.dropFirst().first?.contents(limit: 3)
            }
            guard let found = Int(String(decoding: text ?? [], as: UTF8.self)), (0...100).contains(found) else {
                throw StoreError(.limit, "expected a percentage from 0 to 100", errno: EINVAL)
            }
            percent = found
        }
        for blob in blobs.all.map(\.blob) {
            blob.minFreePercent.store(names.contains(blob.key.blob) ? percent : 0, ordering: .relaxed)
        }
    }

    /// Reserves the space of a stored image that chunksnap is about to take without chunkd. If it does not fit, the image
    /// counts as missing, so that chunksnap asks chunkd, which can evict others.
    func require(for image: StoredImage) throws(StoreError) {
        guard areRequired.load(ordering: .relaxed) else { return }
        let lacking = try reserve(image.blobs)
        if lacking == 0 { return }
        throw StoreError(.notFound, "the disk has no room for the rest of image \(image.digest)", errno: ENOENT)
    }

    /// Returns the bytes that have to be freed first, or 0 if the space is reserved.
    private func reserve(_ all: [Blob]) throws(StoreError) -> UInt64 {
        var keys: Set<ResidencyMap.Key> = []
        let wanted = all.filter { keys.insert($0.key).inserted }
        guard let file = wanted.first?.data, try Self.neededBytes(of: wanted) > 0 else { return 0 }
        return try uncommitted.withLock { uncommitted throws(StoreError) -> UInt64 in
            func measure() throws(StoreError) -> FileSystemSpace {
                try attempt("check free space") { () throws(SystemError) in try FileSystemSpace(of: file) }
            }
            var space = try measure()
            // The upper half is for the metadata of images, and for chunks that have no reservation.
            let margin = 2 * DiskFloor.bytes(of: space)
            guard wanted.reduce(margin, { $0 + $1.boundaries.rawSize }) <= space.total else {
                return GateProtocol.exceedsDisk
            }
            // These still need bytes only if the file system could not allocate them.
            let promised = blobs.all.map(\.blob).filter {
                $0.isPromised.load(ordering: .relaxed) && !keys.contains($0.key)
            }
            let own = try Self.neededBytes(of: wanted)
            let needed = margin + own + (try Self.neededBytes(of: promised))
            if uncommitted > 0, needed + uncommitted > space.free {
                try attempt("sync the file system") { () throws(SystemError) in try file.syncFileSystem() }
                uncommitted = 0
                space = try measure()
            }
            guard needed <= space.free else { return needed - space.free }
            if (try? file.fileSystem()) == .btrfs { uncommitted += own }
            return try allocate(wanted)
        }
    }

    /// Returns the bytes that the file system has refused: another writer was faster, or a disk quota is exhausted.
    private func allocate(_ wanted: [Blob]) throws(StoreError) -> UInt64 {
        for blob in wanted {
            guard try Self.neededBytes(of: [blob]) > 0 else { continue }
            do throws(SystemError) { try blob.allocateAbsentChunks() } catch {
                if [ENOSPC, EDQUOT].contains(error.errno) { return max(1, try Self.neededBytes(of: wanted)) }
                guard error.errno == EOPNOTSUPP else { throw StoreError(error, "reserve space for \(blob.key.blob)") }
            }
        }
        for blob in wanted { blob.isPromised.store(true, ordering: .relaxed) }
        return 0
    }

    /// The free bytes that the absent chunks of these blobs would take.
    private static func neededBytes(of blobs: [Blob]) throws(StoreError) -> UInt64 {
        var sum: UInt64 = 0
        for blob in blobs where !blob.isComplete {
            let unallocated = try blob.unallocatedBytes()
            // On a file system that compresses, resident chunks have fewer blocks than bytes.
            if unallocated > 0 { sum += min(unallocated, blob.absentBytes) }
        }
        return sum
    }
}

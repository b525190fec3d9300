import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// Reads of a complete layer bypass this process, but leave pages in the cache of its mount.
extension GateCore {
    /// Limit of one search. It also ends as soon as another thread waits for the turn.
    private static let searchMilliseconds: Int = 500

    /// Reports the cached chunks of a layer as first accesses, and returns the reply.
    func findReads(of open: OpenBlob) -> GateProtocol.Event {
        guard images.turn.isFree else { return .done() }
        // Without the turn, an open file would make an unmount fail.
        return images.turn.withLock { isStopping in
            guard !isStopping, open.blob.isFullyCached else { return .done() }
            let start: Monotonic = .now
            do {
                // A tree reports its reads itself, and this process must not wait for its own answers.
                for image in snapshotLayers.mounts.promised(with: open.blob)
                where !engine.hasFileSystem(of: image.digest) && Mount.isMountPoint(image.mountPath) {
                    try search(image, for: open, until: start.adding(milliseconds: Self.searchMilliseconds))
                }
            } catch {
                // After a reload, the system call filter may be that of an earlier release, which denies mincore.
                let isFiltered: Bool = (error as? SystemError) == SystemError(EPERM, "mincore")
                return .refused(isFiltered ? ENOSYS : EIO, "cannot inspect the page cache: \(error)")
            }
            return .done(UInt64(Monotonic.now.milliseconds(since: start)))
        }
    }

    private func search(_ image: StoredImage, for open: OpenBlob, until end: Monotonic) throws {
        let root: File = try Directory.open(image.mountPath)
        var found: [Int] = []
        defer { outbox.accesses(found.map { (open.address(of: $0), isMiss: false) }) }
        func cached(_ path: [UInt8], _ isFile: Bool) throws -> [Range<UInt64>]? {
            try root.openIfCached(path).map { isFile ? try $0.cachedRanges() : [] }
        }
        func note(_ piece: FilePiece) {
            guard image.blobs.indices.contains(piece.device - 1), image.blobs[piece.device - 1] === open.blob else {
                return
            }
            for chunk in open.blob.boundaries.chunks(covering: piece.deviceOffset..<piece.deviceOffset + piece.count)
            where open.blob.touched.insert(chunk) {
                found.append(chunk)
            }
        }
        func isOver() -> Bool { images.turn.isContended || Monotonic.now > end }
        var failure: (any Error)?
        // The mount has verified it, and hashing could not be interrupted.
        try StoreFiles.withMapped(try store.records.bootstrap(of: image.digest)) { bootstrap in
            do { try DataFinder.locate(bootstrap, isOver: isOver, choose: cached, use: note) } catch {
                failure = error
            }
        }
        if let failure { throw failure }
    }
}

import CLinux
import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// A model's file that is being written. One pass verifies it and yields its chained index. No mount reads it before
/// `finish`.
final class FileDraft: StagedDraft, @unchecked Sendable {
    // @unchecked: it has one user at a time.

    /// Writeback starts after this many bytes, so that little is left to sync at the end.
    private static let writebackSize: UInt64 = 8 << 20
    /// Bytes that stay cached for peers which follow the download. The mount will not use the cache (law 28).
    private static let cachedSize: UInt64 = 128 << 20

    /// What an earlier draft has left is continued from a multiple of this, which is a whole number of pieces.
    private static let resumeUnit: UInt64 = 4 << 20
    /// Bytes that one call of `resume` hashes, so that chunkd gets an answer in time.
    private static let resumeStep: UInt64 = 64 << 20

    let layer: Digest
    /// The bytes so far, read-only. chunkd serves peers from it. It is opened before any mark (law 6).
    private(set) var reader: File
    private let content: FileContent
    private let path: String
    private var data: File
    /// Its name in `UnfinishedFiles`, and the bytes that it had.
    private var unfinished: (path: String, size: UInt64)?
    private let jobs: JobGroup = JobGroup(in: LayerDraft.helpers)
    private var hasher: ChainedHasher = ChainedHasher()
    private var writtenBack: UInt64 = 0

    /// Makes the files in the directory `path`.
    init(_ content: FileContent, path: String) throws(StoreError) {
        guard (1...Limits.maxFileSize).contains(content.size) else {
            throw StoreError(
                .limit, "a file of \(content.size) bytes, expected 1 to \(Limits.maxFileSize)", errno: EINVAL)
        }
        (self.content, self.path, layer) = (content, path, content.layerID)
        (data, reader) = try attempt("begin file \(content.digest)") { () throws(SystemError) -> (File, File) in
            try Directory.removeFlat(path)
            try Directory.create(path, mode: 0o700)
            try StoreFiles.writeNew(path + "/headers.zst", [])
            let data: File = try File(path: path + "/data", flags: O_RDWR | O_CREAT | O_EXCL)
            return (data, try File(path: path + "/data", flags: O_RDONLY))
        }
    }

    deinit { tolerating("cannot remove a draft", mayBeMissing: true) { try Directory.removeFlat(path) } }

    /// Continues the file at `kept`, or else leaves its own data there. Returns the bytes that further calls have to hash.
    func resume(_ kept: String, in directory: String, buffer: UnsafeMutableRawBufferPointer) throws(StoreError)
        -> UInt64
    {
        do throws(SystemError) {
            if unfinished == nil, hasher.size == 0 {
                try Directory.create(directory, mode: 0o700)
                unfinished = (kept, try adopt(kept))
            }
            let size: UInt64 = max(hasher.size, unfinished?.size ?? 0)
            let step: Range<UInt64> = hasher.size..<min(size, hasher.size + Self.resumeStep)
            while hasher.size < step.upperBound {
                let room = UnsafeMutableRawBufferPointer(rebasing: buffer.prefix(Int(step.upperBound - hasher.size)))
                guard try data.readAll(into: room, at: hasher.size) == room.count else {
                    throw SystemError(EIO, "pread", "the file is too short")
                }
                hasher.update(UnsafeRawBufferPointer(room))
            }
            if !step.isEmpty { data.dropCache(step) }
            writtenBack = hasher.size
            return size - hasher.size
        } catch {
            unlink(kept)
            throw explain(error)
        }
    }

    /// Returns the bytes that can be continued.
    private func adopt(_ kept: String) throws(SystemError) -> UInt64 {
        // An unreadable file is given up, since it would otherwise fail every attempt.
        let old = tolerating("cannot resume an unfinished file", mayBeMissing: true) {
            try File(path: kept, flags: O_RDWR | O_NOFOLLOW)
        }
        guard let old, try old.status().st_nlink == 1 else {
            unlink(kept)
            guard link(path + "/data", kept) == 0 else { throw SystemError(errno, "link", kept) }
            return 0
        }
        // What is hashed must be what the disk has, and not a page whose write has failed (law 19).
        tolerating("cannot sync an unfinished file") { try old.dataSync() }
        old.dropCache()
        // A power cut may have left holes.
        let whole: UInt64 = min(content.size, try old.size())
        let end: UInt64 = whole == 0 ? 0 : min(whole, try old.nextHole(from: 0)?.lowerBound ?? whole)
        let size: UInt64 = end / Self.resumeUnit * Self.resumeUnit
        try old.truncate(to: size)
        unlink(path + "/data")
        guard link(kept, path + "/data") == 0 else { throw SystemError(errno, "link", kept) }
        (data, reader) = (old, try File(path: kept, flags: O_RDONLY))
        return size
    }

    func append(_ bytes: UnsafeRawBufferPointer) throws(StoreError) {
        guard hasher.size >= unfinished?.size ?? 0 else {
            throw StoreError(.busy, "file \(content.digest) is being resumed", errno: EINVAL)
        }
        let (offset, end): (UInt64, UInt64) = (hasher.size, hasher.size + UInt64(bytes.count))
        guard end <= content.size else {
            throw StoreError(
                .digestMismatch, "file \(content.digest) has more than \(content.size) bytes", errno: EBADMSG)
        }
        try DiskFloor.check(data, path, for: bytes.count)
        let due: Range<UInt64>? = end - writtenBack >= Self.writebackSize ? writtenBack..<end : nil
        if due != nil { writtenBack = end }
        // The bytes do not change, and outlive the job that reads them.
        nonisolated(unsafe) let shared: UnsafeRawBufferPointer = bytes
        let failure: Monitor<SystemError?> = Monitor(nil)
        jobs.add { [data] in
            do throws(SystemError) { try data.writeAll(shared, at: offset) } catch { failure.withLock { $0 = error } }
            guard let due else { return }
            // Dirty pages are not dropped: this starts their writeback.
            data.dropCache(due)
            if end > FileDraft.cachedSize { data.dropCache(0..<end - FileDraft.cachedSize) }
        }
        hasher.update(bytes)
        jobs.wait()
        if let error: SystemError = failure.withLock({ $0 }) { throw explain(error) }
    }

    func finish() throws(StoreError) -> ChunkIndex {
        // Right or wrong, it is not continued. A blob must not have a name by which it can be truncated.
        defer { if let unfinished { unlink(unfinished.path) } }
        let index: ChunkIndex
        do throws(FileMismatch) { index = try hasher.index(of: content) } catch {
            throw StoreError(.digestMismatch, error.description, errno: EBADMSG)
        }
        do throws(SystemError) {
            let padding: Int = Int(Blob.backingSize(content.size) - content.size)
            try data.writeAll([UInt8](repeating: 0, count: padding), at: content.size)
            // A page that was dropped after a failed write would be read as zeros (law 19).
            if writtenBack > 0 { try data.dataSync() }
        } catch { throw explain(error) }
        return index
    }

    private func explain(_ error: SystemError) -> StoreError {
        DiskFloor.explain(error, data, path, "write file \(content.digest)")
    }
}

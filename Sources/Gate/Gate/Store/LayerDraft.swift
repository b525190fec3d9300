import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Zstandard

/// A layer of an OCI image that is being written: from the bytes of its archive come the file data in chunks, and
/// the headers.
///
/// chunkgate divides and hashes the archive itself, so it trusts no other process about the content. Nothing is visible
/// before `finish`. One user at a time.
///
/// The caller's thread splits the archive, and other threads write its chunks. With SHA instructions the caller hashes
/// the archive and the chunks in one pass. Without them the other threads share the hashing.
final class LayerDraft: StagedDraft, @unchecked Sendable {
    // @unchecked: it has one user at a time.

    /// The job that hashes holds this and not the draft, whose files must go as soon as its user releases it.
    private final class ArchiveHash: @unchecked Sendable {
        // @unchecked: the draft's user has it, or one job while `append` waits.
        var hasher: ArchiveHasher

        init(_ hasher: BatchHasher) { self.hasher = ArchiveHasher(hasher) }
    }

    /// The digest that the archive must have.
    let layer: Digest
    private(set) var tree: ArrivingTree? = ArrivingTree()
    private let path: String
    private let data: File
    private let headers: File
    private var splitter = LayerSplitter()
    private let archive: ArchiveHash
    private let interleaves: Bool
    private let jobs: JobGroup = JobGroup(in: helpers)
    private let writer: ChunkWriter
    private let compressor: FrameCompressor
    /// Headers that are not written yet.
    private var pending: [UInt8] = []
    private var headersSize: UInt64 = 0
    /// Bytes of the archive so far.
    private var size: UInt64 = 0

    private static let headersPiece = 1 << 20
    /// The threads that hash and write for all drafts.
    static let helpers: WorkerPool = WorkerPool(
        "layer-hash", threads: 0...max(1, min(Processors.usable - 1, 64)), capacity: 256)

    /// Makes the files. `path` is a directory that does not exist.
    init(_ layer: Digest, path: String, hasher: BatchHasher) throws(StoreError) {
        self.layer = layer
        self.path = path
        archive = ArchiveHash(hasher)
        interleaves = hasher.interleaves
        (data, headers) = try attempt("begin layer \(layer)") { () throws(SystemError) in
            try Directory.removeFlat(path)
            try Directory.create(path, mode: 0o700)
            func file(_ name: String) throws(SystemError) -> File {
                try File(path: "\(path)/\(name)", flags: O_RDWR | O_CREAT | O_EXCL)
            }
            return (try file("data"), try file("headers.zst"))
        }
        do throws(SystemError) { writer = try ChunkWriter(data, jobs: jobs, hasher: hasher) } catch {
            throw StoreError(error, "begin layer \(layer)")
        }
        do throws(ZstandardError) { compressor = try FrameCompressor() } catch {
            throw StoreError(.system, "\(error)", errno: ENOMEM)
        }
    }

    deinit { tolerating("cannot remove a draft", mayBeMissing: true) { try Directory.removeFlat(path) } }

    /// Takes the next bytes of the archive. The caller's memory must not change meanwhile.
    func append(_ bytes: UnsafeRawBufferPointer) throws(StoreError) {
        try DiskFloor.check(data, path, for: bytes.count)
        // The bytes do not change, and outlive the job that reads them.
        nonisolated(unsafe) let shared: UnsafeRawBufferPointer = bytes
        if !interleaves { jobs.add { [archive] in archive.hasher.update(shared) } }
        // The job reads the caller's memory, so it must be over after an error too.
        defer { jobs.wait() }
        size += UInt64(bytes.count)
        try attempting {
            var unhashed = bytes
            try splitter.feed(bytes, headers: { try take(headers: $0) }, chunk: { try take($0, along: &unhashed) })
            if interleaves { archive.hasher.update(unhashed) }
            for entry in splitter.takeEntries() { tree?.add(entry) }
            try writer.wait()
        }
    }

    private func attempting(_ body: () throws -> Void) throws(StoreError) {
        do { try body() } catch let error as LayerError {
            throw StoreError(.invalidLayer, "layer \(layer): \(error.message)", errno: EINVAL)
        } catch let error as SystemError {
            throw DiskFloor.explain(error, data, path, "write layer \(layer)")
        } catch { throw StoreError(.system, "write layer \(layer): \(error)", errno: EIO) }
    }

    private func take(_ chunk: UnsafeRawBufferPointer, along unhashed: inout UnsafeRawBufferPointer) throws {
        guard interleaves else { return try writer.add(chunk) }
        try writer.write(chunk) { archive.hasher.hash(chunk, along: &unhashed) }
    }

    private func take(headers bytes: UnsafeRawBufferPointer) throws {
        pending.append(contentsOf: bytes)
        if pending.count >= Self.headersPiece { try writeHeaders() }
    }

    private func writeHeaders() throws {
        let frame = try pending.withUnsafeBytes { try compressor.compress($0) }
        guard headersSize + UInt64(frame.count) <= UInt64(Limits.maxBootstrapSize) else {
            throw LayerError(.limitExceeded, "more than \(Limits.maxBootstrapSize) bytes of compressed tar headers")
        }
        try headers.writeAll(frame, at: headersSize)
        headersSize += UInt64(frame.count)
        pending.removeAll(keepingCapacity: true)
    }

    /// Ends the archive, and checks its digest. Returns the index of the file data.
    func finish() throws(StoreError) -> ChunkIndex {
        try attempting {
            var unhashed = UnsafeRawBufferPointer(start: nil, count: 0)
            try splitter.finish { try take($0, along: &unhashed) }
            try writer.finish()
            if !pending.isEmpty { try writeHeaders() }
        }
        let found = archive.hasher.digest
        guard found == layer else {
            throw StoreError(
                .digestMismatch, "an archive of \(size) bytes hashes to \(found), expected \(layer)", errno: EIO)
        }
        do throws(ChunkIndex.Invalid) { return try ChunkIndex(chunks: writer.chunks) } catch {
            throw StoreError(.invalidIndex, "layer \(layer): \(error)", errno: EFBIG)
        }
    }
}

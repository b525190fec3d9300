import ChunkCore
import Integrity
import LinuxSystem

/// Hashes the consecutive chunks of a new file and writes them, in parallel. One user at a time.
final class ChunkWriter {
    private struct Results {
        var digests: [Int: Digest] = [:]
        var failure: SystemError?
    }

    /// Bytes of the chunks that may be under way: those of one step of `LayerAdmin`, and one that was begun before.
    private static let stagingSize: Int = LayerAdmin.stepSize + ContentChunker.Parameters.standard.max
    /// The same for a hasher with lanes, which needs about a dozen chunks to keep them busy.
    private static let batchSize: Int = 6 << 20
    /// The sync of a smaller file delays others too little to matter.
    private static let minPacedSize: UInt64 = 32 << 20

    private let file: File
    /// Nil if each chunk is hashed by the job that writes it.
    private let batchHasher: BatchHasher?
    /// btrfs frees an extent only as a whole, so there each chunk is written back at once and gets its own. Otherwise
    /// one new chunk would keep up to 128 MiB of duplicates on the disk after they were shared.
    private let separatesExtents: Bool
    private let writeback: PacedWriteback
    private var writebackEnd: UInt64 = 0
    private let jobs: JobGroup
    private let staging: PrivateBuffer
    /// The places in `staging` of the chunks that are under way.
    private var staged: [Range<Int>] = []
    private let results: Monitor<Results> = Monitor(Results())
    /// The chunks that are written.
    private(set) var chunks: [(end: UInt64, digest: Digest)] = []

    init(_ file: File, jobs: JobGroup, hasher: BatchHasher) throws(SystemError) {
        (self.file, self.jobs) = (file, jobs)
        separatesExtents = try file.fileSystem() == .btrfs
        writeback = PacedWriteback(file, threshold: Self.minPacedSize)
        batchHasher = hasher.width > 1 ? hasher : nil
        staging = try PrivateBuffer(size: batchHasher == nil ? Self.stagingSize : Self.batchSize)
    }

    /// Takes a copy of the next chunk. An error may be that of an earlier chunk.
    func add(_ chunk: UnsafeRawBufferPointer) throws(SystemError) {
        if (staged.last?.upperBound ?? 0) + chunk.count > staging.bytes.count { try flush() }
        let start: Int = staged.last?.upperBound ?? 0
        let place: Range<Int> = start..<start + chunk.count
        let offset: UInt64 = (chunks.last?.end ?? 0) + UInt64(start)
        UnsafeMutableRawBufferPointer(rebasing: staging.bytes[place]).copyMemory(from: chunk)
        staged.append(place)
        jobs.add { [staging, results, batchHasher, write = write(at: offset)] in
            let bytes: UnsafeRawBufferPointer = UnsafeRawBufferPointer(rebasing: staging.bytes[place])
            let digest: Digest? = batchHasher == nil ? SHA256.hash(bytes) : nil
            write(bytes)
            results.withLock { $0.digests[start] = digest }
        }
    }

    /// Writes the next chunk without a copy, while the caller computes its digest. A file uses either this or `add`.
    func write(_ chunk: UnsafeRawBufferPointer, hash: () -> Digest) throws(SystemError) {
        precondition(staged.isEmpty, "a chunk is staged")
        let start = chunks.last?.end ?? 0
        // The bytes do not change, and outlive the job that reads them.
        nonisolated(unsafe) let shared = chunk
        jobs.add { [write = write(at: start)] in write(shared) }
        let digest = hash()
        try awaitWrites()
        chunks.append((start + UInt64(chunk.count), digest))
    }

    /// What a job does to write a chunk. It must not keep this writer alive.
    private func write(at offset: UInt64) -> @Sendable (UnsafeRawBufferPointer) -> Void {
        { [file, results, separatesExtents] bytes in
            do throws(SystemError) {
                try file.writeAll(bytes, at: offset)
                // Dirty pages are not dropped: this starts their writeback.
                if separatesExtents { file.dropCache(offset..<offset + UInt64(bytes.count)) }
            } catch { results.withLock { $0.failure = error } }
        }
    }

    /// Ends the file.
    func finish() throws(SystemError) {
        try flush()
        try writeback.stop()
        // A page that was dropped after a failed write would be read as zeros (law 19).
        if separatesExtents { try file.dataSync() }
    }

    /// Waits for all jobs of the group. After an error, every later call fails too.
    func wait() throws(SystemError) {
        if batchHasher == nil { try flush() } else { try awaitWrites() }
    }

    private func awaitWrites() throws(SystemError) {
        jobs.wait()
        if let failure = results.withLock({ $0.failure }) { throw failure }
    }

    /// Moves the staged chunks to `chunks`.
    private func flush() throws(SystemError) {
        let batch: [Digest]? = batchHasher?.hash(staged, of: UnsafeRawBufferPointer(staging.bytes))
        jobs.wait()
        let done: Results = results.withLock { results in
            defer { results.digests = [:] }
            return results
        }
        if let failure = done.failure { throw failure }
        let base: UInt64 = chunks.last?.end ?? 0
        for (number, place) in staged.enumerated() {
            guard let digest: Digest = batch?[number] ?? done.digests[place.lowerBound] else {
                preconditionFailure("a chunk was skipped")
            }
            chunks.append((base + UInt64(place.upperBound), digest))
        }
        staged = []
        let end: UInt64 = chunks.last?.end ?? 0
        if !separatesExtents { try writeback.add(exchange(&writebackEnd, with: end)..<end) }
    }
}

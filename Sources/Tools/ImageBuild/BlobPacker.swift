import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import Zstandard

/// Packs a device: hashes its chunks, compresses them, and writes the stored blob. Blocks, so call it from `onThread`
/// only.
///
/// The caller's thread adds the chunks, several threads hash and compress them, and one writes them in order. At most
/// `maxAhead` bytes of chunks are in memory, and as much of compressed ones.
struct BlobPacker {
    /// Takes the next chunk of a device.
    typealias Add = (ArraySlice<UInt8>) throws -> Void

    private static let maxAhead = 32 << 20
    /// More threads would wait for the one that adds chunks.
    private static let maxWorkers = 16

    let options: BuildOptions

    /// Packs the chunks that `feed` adds into the file `path`. Returns nil when there are none.
    func pack(to path: String, _ feed: (Add) throws -> Void) throws -> PackedBlob? {
        let output = try File(path: path, flags: O_WRONLY | O_CREAT | O_TRUNC, mode: 0o644)
        let result = try process(output, feed)
        let index = try Self.index(result)
        guard index.count > 0 else { return nil }
        let sizes = options.chunking
        let indexFile = index.caibx(sizes: (min: sizes.min, average: sizes.average, max: sizes.max))
        let compression = options.format.compression
        let description = ChunkdImage.Blob(
            descriptor: Descriptor(mediaType: compression.mediaType, digest: result.stored, size: result.storedSize),
            compression: compression, rawSize: index.rawSize,
            index: Descriptor(
                mediaType: MediaTypes.chunkIndex, digest: SHA256.hash(indexFile), size: UInt64(indexFile.count)),
            seekTable: result.seekTable)
        return PackedBlob(
            description: description, rawDigest: result.raw, index: index, indexFile: indexFile, path: path)
    }

    /// Hashes the chunks that `feed` adds, and stores nothing.
    func index(_ feed: (Add) throws -> Void) throws -> ChunkIndex { try Self.index(try process(nil, feed)) }

    private static func index(_ result: Result) throws(ImageBuildError) -> ChunkIndex {
        try ImageBuildError.wrapping(.limitExceeded, "the data exceeds the maximum blob size") {
            try ChunkIndex(chunks: result.chunks)
        }
    }

    // MARK: - Threads

    /// A chunk that is hashed, and compressed if required.
    private struct Finished: Sendable {
        let bytes: ArraySlice<UInt8>
        let digest: Digest
        /// The zstd frame; empty when nothing is compressed.
        let frame: [UInt8]
    }

    private struct Result: Sendable {
        let chunks: [(end: UInt64, digest: Digest)]
        /// Digests of the raw device and of the stored blob.
        let raw: Digest
        var stored: Digest
        var storedSize: UInt64
        var seekTable: Digest?
    }

    /// State that all threads share.
    private struct Shared {
        /// Chunks that no worker has taken.
        var waiting: [(number: Int, bytes: ArraySlice<UInt8>)] = []
        var finished: [Int: Finished] = [:]
        /// Number of chunks added, and the bytes of those that are not written yet.
        var added = 0
        var ahead = 0
        var isComplete = false
        var result: Result?
        var failure: ImageBuildError?
    }

    private func process(_ output: File?, _ feed: (Add) throws -> Void) throws -> Result {
        let shared = Monitor(Shared())
        let format = options.format
        var threads: [Thread] = []
        @Sendable func fail(_ error: any Error) {
            shared.update { $0.failure = $0.failure ?? asImageBuildError(error) }
        }
        /// Runs `body` on a thread of its own, until it returns or any thread fails.
        func start(_ name: String, _ body: @escaping @Sendable () throws -> Void) throws {
            let thread = try Thread.start(name) {
                do { try body() } catch { fail(error) }
            }
            threads.append(thread)
        }
        do {
            defer {
                // No thread may use the file after this function returns, whether it succeeds or fails.
                shared.update { $0.isComplete = true }
                for thread in threads { thread.join() }
            }
            do {
                for number in 0..<max(1, min(options.workers, Self.maxWorkers)) {
                    try start("build-pack-\(number)") { try Self.work(shared, output == nil ? .raw : format) }
                }
                try start("build-write") { try Self.write(shared, output, format) }
                try feed { try Self.add($0, shared) }
            } catch {
                fail(error)
            }
        }
        let (result, failure) = shared.withLock { ($0.result, $0.failure) }
        guard let result, failure == nil else { throw failure ?? ImageBuildError(.inputOutput, "packing failed") }
        return result
    }

    /// Hands a chunk to the workers, and waits before while too many are under way.
    private static func add(_ chunk: ArraySlice<UInt8>, _ shared: Monitor<Shared>) throws {
        let failure: ImageBuildError?? = shared.wait { state in
            if let failure = state.failure { return failure }
            return state.ahead == 0 || state.ahead + chunk.count <= maxAhead ? .some(nil) : nil
        }
        if let failure = failure ?? nil { throw failure }
        shared.update { state in
            state.waiting.append((state.added, chunk))
            state.added += 1
            state.ahead += chunk.count
        }
    }

    /// Runs a worker: takes chunks until all are done, hashes them, and compresses them if required.
    private static func work(_ shared: Monitor<Shared>, _ format: BuildOptions.BlobFormat) throws {
        var level: Int?
        if case .zstd(let wanted) = format { level = wanted }
        let compressor = try FrameCompressor(level: level ?? FrameCompressor.defaultLevel)
        while true {
            let next: (number: Int, bytes: ArraySlice<UInt8>)?? = shared.wait { state in
                if state.failure != nil { return .some(nil) }
                if !state.waiting.isEmpty { return state.waiting.removeFirst() }
                return state.isComplete ? .some(nil) : nil
            }
            guard let (number, bytes) = next ?? nil else { return }
            let chunk = try bytes.withUnsafeBytes { raw in
                Finished(
                    bytes: bytes, digest: SHA256.hash(raw), frame: level == nil ? [] : try compressor.compress(raw))
            }
            shared.update { $0.finished[number] = chunk }
        }
    }

    /// Takes the finished chunks in order, and writes the stored blob if there is an output.
    private static func write(
        _ shared: Monitor<Shared>, _ output: File?, _ format: BuildOptions.BlobFormat
    ) throws {
        var raw = SHA256()
        var stored = SHA256()
        var storedSize: UInt64 = 0
        var chunks: [(end: UInt64, digest: Digest)] = []
        var frames: [SeekTable.Frame] = []
        func append(_ frame: [UInt8]) throws {
            frame.withUnsafeBytes { stored.update($0) }
            try output?.writeAll(frame, at: storedSize)
            storedSize += UInt64(frame.count)
        }
        while true {
            let next: Finished?? = shared.wait { state in
                if state.failure != nil { return .some(nil) }
                if let chunk = state.finished.removeValue(forKey: chunks.count) { return chunk }
                return state.isComplete && state.added == chunks.count ? .some(nil) : nil
            }
            guard let chunk = next ?? nil else { break }
            let start = chunks.last?.end ?? 0
            chunks.append((start + UInt64(chunk.bytes.count), chunk.digest))
            if let output {
                try chunk.bytes.withUnsafeBytes { bytes in
                    raw.update(bytes)
                    if format == .raw { try output.writeAll(bytes, at: start) }
                }
                if format != .raw {
                    frames.append(
                        SeekTable.Frame(storedSize: UInt32(chunk.frame.count), rawSize: UInt32(chunk.bytes.count)))
                    try append(chunk.frame)
                }
            }
            shared.update { $0.ahead -= chunk.bytes.count }
        }
        let device = raw.finalize()
        var result: Result = Result(chunks: chunks, raw: device, stored: device, storedSize: chunks.last?.end ?? 0)
        if format != .raw {
            let table = try SeekTable(frames: frames).encoded()
            try append(table)
            (result.stored, result.storedSize, result.seekTable) = (stored.finalize(), storedSize, SHA256.hash(table))
        }
        shared.update { [result] in $0.result = result }
    }
}

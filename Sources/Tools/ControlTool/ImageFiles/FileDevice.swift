import ChunkCore
import Concurrency
import Glibc
import ImageBuild
import Integrity
import LazyIndex
import LinuxSystem

/// A model's file. Without a trusted chunk index, only its digest can verify it, so it is downloaded in full first.
struct FileDevice: ImageDevice {
    let file: FileContent
    /// Its path and model, for messages.
    let name: String
    let source: FileDownload.Source
    /// Returns the chunk index that a trusted indexer has signed, if there is one.
    let trustedIndex: @Sendable () async throws -> ChunkIndex?
    let downloads: TemporaryDownloads

    var isOpenedAlone: Bool { true }

    func open() async throws -> any ChunkReader {
        if let index = try await trustedIndex(), index.file == file {
            return FileChunks(name: name, index: index, source: source, isVerified: false, work: downloads.work)
        }
        let (copy, index): (File, ChunkIndex) = try await downloads.download(file, named: name, from: source)
        return FileChunks(
            name: name, index: index, source: downloads.source(copy), isVerified: true, work: downloads.work)
    }
}

private struct FileChunks: ChunkReader {
    let name: String
    let index: ChunkIndex
    let source: FileDownload.Source
    /// Whether the source is a private copy that has matched the file's digest.
    let isVerified: Bool
    let work: WorkQueue
    var isSequential: Bool { false }

    func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        do { return try await read(numbers, bypassingCaches: false) } catch is DamagedChunk {
            do { return try await read(numbers, bypassingCaches: true) } catch let error as DamagedChunk {
                throw ImageBuildError(.corruptSource, "\(name) does not match its lazy index", cause: error)
            }
        }
    }

    private func read(_ numbers: Range<Int>, bypassingCaches: Bool) async throws -> [[UInt8]] {
        let start: UInt64 = index[numbers.lowerBound].range.lowerBound
        let bytes: [UInt8] = try await source(start..<index[numbers.upperBound - 1].range.upperBound, bypassingCaches)
        return try await work.run { () throws -> [[UInt8]] in
            try numbers.map { number in
                let entry: ChunkIndex.Entry = index[number]
                let chunk: [UInt8] = Array(bytes.dropFirst(Int(entry.range.lowerBound - start)).prefix(entry.size))
                return isVerified ? chunk : try DamagedChunk.check(chunk, number, entry)
            }
        }
    }
}

/// Downloads blobs to unlinked files, which disappear however the command ends.
struct TemporaryDownloads: Sendable {
    /// Nil for the default.
    let directory: String?
    let work: WorkQueue
    let progress: @Sendable (BuildProgress) -> Void

    /// A verified copy of a blob, and its chunk index.
    func download(
        _ blob: FileContent, named name: String, from source: @escaping FileDownload.Source
    ) async throws -> (File, ChunkIndex) {
        let copy: File = try await work.run { try makeFile(size: blob.size) }
        do {
            let index: ChunkIndex = try await FileDownload(blob, work: work, source: source).index { bytes, offset in
                try copy.writeAll(bytes, at: offset)
                progress(BuildProgress(.fetch, offset + UInt64(bytes.count), of: blob.size))
            }
            return (copy, index)
        } catch let error as FileMismatch {
            throw ImageBuildError(.corruptSource, "\(name) is corrupt", cause: error)
        } catch is CancellationError { throw ImageBuildError(.cancelled, "cancelled") }
    }

    func source(_ copy: File) -> FileDownload.Source {
        { range, _ in try await work.run { try copy.bytes(at: range.lowerBound, count: range.count) } }
    }

    private func makeFile(size: UInt64) throws -> File {
        let path: String = try BuildDirectory("chunkd-files", in: directory).path
        defer { try? Directory.removeFlat(path) }
        let free: UInt64 = try FileSystemSpace(at: path).free
        guard free >= size else {
            throw ImageBuildError(
                .inputOutput,
                "verifying a file takes \(Table.bytes(size)) of temporary space, but \(path) has "
                    + "\(Table.bytes(free)); choose a location with --temp-dir")
        }
        return try File(path: path + "/file", flags: O_RDWR | O_CREAT | O_EXCL, mode: 0o600)
    }
}

import ChunkCore
import Concurrency
import ImageBuild
import Integrity
import OCISpec
import Zstandard

/// A blob of an image that chunkd built.
struct BlobDevice: ImageDevice {
    let blob: ChunkdImage.Blob
    let reader: any ImageReader
    let work: WorkQueue

    func open() async throws -> any ChunkReader {
        let indexFile = try await reader.content(blob.index, limit: Limits.maxChunkIndexSize)
        do {
            let index = try ChunkIndex(caibx: indexFile)
            guard index.rawSize == blob.rawSize else {
                throw ImageBuildError(
                    .invalidImage, "the chunk index ends at \(index.rawSize), the blob's raw size is \(blob.rawSize)")
            }
            guard let expected = blob.seekTable else {
                return BlobChunks(device: self, index: index, frames: nil)
            }
            let size = blob.descriptor.size
            let tableSize = UInt64(SeekTable.encodedSize(frames: index.count))
            guard tableSize <= size else { throw SeekTable.Invalid.wrongBlobSize(expected: tableSize, found: size) }
            var tail = try await reader.part(blob.descriptor, size - tableSize..<size)
            if SHA256.hash(tail) != expected {
                tail = try await reader.part(blob.descriptor, size - tableSize..<size, bypassingCaches: true)
            }
            guard SHA256.hash(tail) == expected else {
                throw ImageBuildError(.corruptSource, "its seek table hashes to \(SHA256.hash(tail)), not \(expected)")
            }
            let frames = try SeekTable(decoding: tail)
            try frames.check(against: index, blobSize: size)
            return BlobChunks(device: self, index: index, frames: frames)
        } catch let error as ImageBuildError where error.code == .registry || error.code == .cancelled {
            throw error
        } catch { throw ImageBuildError(.corruptSource, "blob \(blob.descriptor.digest)", cause: error) }
    }
}

private struct BlobChunks: ChunkReader {
    let device: BlobDevice
    let index: ChunkIndex
    /// Nil for a blob that is stored raw.
    let frames: SeekTable?
    var isSequential: Bool { false }

    func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        let stored =
            frames?.storedRange(ofFrames: numbers)
            ?? index[numbers.lowerBound].range.lowerBound..<index[numbers.upperBound - 1].range.upperBound
        let blob = device.blob.descriptor
        do { return try await decoded(numbers, try await device.reader.part(blob, stored)) } catch is DamagedChunk {
            // A mirror or a cache may have sent wrong bytes.
            let again = try await device.reader.part(blob, stored, bypassingCaches: true)
            do { return try await decoded(numbers, again) } catch let error as DamagedChunk {
                throw ImageBuildError(.corruptSource, "blob \(blob.digest)", cause: error)
            }
        }
    }

    private func decoded(_ numbers: Range<Int>, _ stored: [UInt8]) async throws -> [[UInt8]] {
        try await device.work.run {
            let decompressor = try FrameDecompressor()
            var at = 0
            return try numbers.map { number in
                let entry = index[number]
                let size = frames.map { Int($0.frames[number].storedSize) } ?? entry.size
                defer { at += size }
                guard at + size <= stored.count else {
                    throw DamagedChunk(number: number, cause: "received \(stored.count) bytes, expected more")
                }
                guard frames != nil else { return try DamagedChunk.check(Array(stored[at..<at + size]), number, entry) }
                var chunk = [UInt8](repeating: 0, count: entry.size)
                do {
                    try stored[at..<at + size].withUnsafeBytes { frame in
                        try chunk.withUnsafeMutableBytes { try decompressor.decompress(frame, into: $0) }
                    }
                } catch { throw DamagedChunk(number: number, cause: "\(error)") }
                return try DamagedChunk.check(chunk, number, entry)
            }
        }
    }
}

/// Bytes that are not those of a chunk.
struct DamagedChunk: Error, CustomStringConvertible {
    let number: Int
    let cause: String

    var description: String { "chunk \(number): \(cause)" }

    /// Returns the bytes if they are those of the chunk.
    static func check(_ bytes: [UInt8], _ number: Int, _ entry: ChunkIndex.Entry) throws(DamagedChunk) -> [UInt8] {
        do {
            try bytes.withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) }
        } catch {
            throw DamagedChunk(number: number, cause: "\(error)")
        }
        return bytes
    }
}

/// Data that lies in the bootstrap, which is here and was checked. Only images of other builders have some.
struct BootstrapDevice: ImageDevice {
    private static let chunkSize = 1 << 20
    let image: [UInt8]

    func open() async throws -> any ChunkReader {
        var chunks: [(end: UInt64, digest: Digest)] = []
        for start in stride(from: 0, to: image.count, by: Self.chunkSize) {
            let end = min(start + Self.chunkSize, image.count)
            chunks.append((UInt64(end), image.withUnsafeBytes { SHA256.hash(.init(rebasing: $0[start..<end])) }))
        }
        return BootstrapChunks(image: image, index: try ChunkIndex(chunks: chunks))
    }
}

private struct BootstrapChunks: ChunkReader {
    let image: [UInt8]
    let index: ChunkIndex
    var isSequential: Bool { false }

    func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]] {
        numbers.map { Array(image[Int(index[$0].range.lowerBound)..<Int(index[$0].range.upperBound)]) }
    }
}

import ChunkCore
import Concurrency
import LinuxSystem
import Testing

@testable import ControlTool
@testable import ImageFormat

/// File data of images that were made to do harm.
struct FileDataTests {
    /// A device of 200 GiB that an image of a few megabytes can have: an index of one chunk, repeated.
    private struct RepeatedChunk: ImageDevice, ChunkReader {
        static let chunk = Limits.maxChunkSize
        let index: ChunkIndex
        var isSequential: Bool { false }

        init(count: Int) throws {
            let digest = try #require(Digest(rawBytes: [UInt8](repeating: 1, count: 32)))
            index = try ChunkIndex(chunks: (1...count).map { (UInt64($0 * Self.chunk), digest) })
        }

        func open() async throws -> any ChunkReader { self }

        func chunks(_ numbers: Range<Int>) async throws -> [[UInt8]] {
            numbers.map { _ in [UInt8](repeating: 7, count: Self.chunk) }
        }
    }

    private struct Enough: Error {}

    @Test func aFileThatNamesTheSameDataAgainAndAgainTakesNoMemory() async throws {
        let device = try RepeatedChunk(count: 50_000)
        let work = try WorkQueue("test", threads: 1)
        defer { work.stop() }
        let tree = try BootstrapTree(BootstrapWriter.write(LayerTree().fileTree(), devices: []), devices: [])
        let files = ImageFiles("hostile", device.index[0].digest, tree, blobs: [device], work: work)
        let size = device.index.rawSize
        let pieces = (0..<500).map { number in
            WantedPiece(
                file: 0, piece: FilePiece(offset: UInt64(number) * size, count: size, device: 1, deviceOffset: 0))
        }
        let before = try Self.resident()
        await #expect(throws: Enough.self) {
            try await files.read(pieces) { _, offset, bytes in
                #expect(offset == 0 && bytes.count == RepeatedChunk.chunk)
                let grown = try Self.resident() - before
                #expect(grown < 400 << 20, "\(grown) bytes for a list of chunks")
                throw Enough()
            }
        }
    }

    /// Bytes of memory that this process has (proc(5), statm).
    private static func resident() throws -> Int {
        let text = String(decoding: try readProcFile("/proc/self/statm"), as: UTF8.self)
        return try #require(text.split(separator: " ").dropFirst().first.flatMap { Int($0) }) * 4096
    }
}

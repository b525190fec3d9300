import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

/// The map on disk is never ahead of the data.
extension ChunkStoreTests {
    @Test(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
    func ofTwoSyncsAtOnceNoneTakesTheOthersLostChunksForDurable() throws {
        let disk = try FaultyDisk(.ext4, size: 32 << 20, journal: .onHealthyDisk)
        defer { disk.remove() }
        let root = disk.path + "/gate"
        do {
            let blob = try #require(try add(to: open(root)).blobs.first)
            try write(0, to: blob)
            #expect(try blob.sync() == .synced)
            try write(1, to: blob)
            // It is lost, and the kernel says so to the first who asks.
            try disk.failNextWrite()
            disk.pause()
            let first = try Thread.start("first") { _ = try? blob.sync() }
            #expect(try Wait.until(.seconds(20)) { try waitsForDisk("first") }, "the first sync has not begun")
            try write(2, to: blob)
            let second = try Thread.start("second") { _ = try? blob.sync() }
            // Begun too, or waiting for the first.
            _ = try Wait.until(.seconds(1)) { try waitsForDisk("second") }
            disk.resume()
            first.join()
            second.join()
        }
        try Command.run("sh", "-c", "echo 1 >/proc/sys/vm/drop_caches")
        let blob = try #require(try open(root).images.image(SHA256.hash(manifest)).blobs.first)
        #expect(blob.resident.contains(0))
        // Holes are seen when the blob is opened; bytes that stood there before would not be.
        #expect(blob.missingChunks == 0, "the map was ahead of the data")
        #expect(try damaged(blob) == [], "the map has chunks that the disk has not")
    }

    @Test func aDiscardedChunkIsAbsentAtOnceAndAfterARestart() throws {
        let blob = try #require(try add(to: open()).blobs.first)
        for number in 0..<5 { try write(number, to: blob) }
        #expect(try blob.sync() == .fullyCached)
        blob.discard([2])
        #expect(!blob.resident.contains(2) && !blob.isFullyCached)
        // Readers may be about to read: the bytes stay.
        #expect(try blob.data.bytes(at: 2 * 8192, count: 8192) == chunks[2])
        #expect(try blob.sync() == .synced)
        let again = try #require(try open().images.image(SHA256.hash(manifest)).blobs.first)
        #expect((0..<5).filter { again.resident.contains($0) } == [0, 1, 3, 4])
        try write(2, to: again)
        #expect(try again.sync() == .fullyCached)
    }

    @Test func aDiscardedChunkIsOffTheMapOnDiskBeforeItsNewBytesAreWritten() throws {
        let blob = try #require(try add(to: open()).blobs.first)
        for number in 0..<3 { try write(number, to: blob) }
        #expect(try blob.sync() == .synced)
        blob.discard([1])
        try write(1, to: blob)
        // Not synced: a power cut now may leave half of it.
        let again = try #require(try open().images.image(SHA256.hash(manifest)).blobs.first)
        #expect((0..<5).filter { again.resident.contains($0) } == [0, 2])
    }

    /// Whether a thread of this name sleeps as only a disk can have it sleep (state D of proc(5)).
    private func waitsForDisk(_ name: String) throws -> Bool {
        try Directory.names("/proc/self/task").contains { thread in
            let stat = (try? readProcFile("/proc/self/task/\(thread)/stat")) ?? []
            return String(decoding: stat, as: UTF8.self).contains("(\(name)) D")
        }
    }

    /// Resident chunks whose bytes on disk are wrong.
    private func damaged(_ blob: Blob) throws -> [Int] {
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: Limits.maxChunkSize, alignment: 4096)
        defer { buffer.deallocate() }
        return try (0..<blob.boundaries.count).filter {
            try blob.resident.contains($0) && !blob.verify($0, buffer: buffer)
        }
    }
}

import ChunkCore
import Concurrency
import Integrity
import LinuxSystem
import OCISpec
import Testing

@testable import Mirror

@Suite("Downloads of the mirror", .timeLimit(.minutes(1))) struct MirrorDownloadsTests {
    private let rig: BlobCacheTests.Rig
    private let cache: BlobCache
    private let bytes = BlobCacheTests.bytes(1)
    private let blob: Descriptor
    private let downloads: MirrorDownloads

    init() throws {
        rig = try BlobCacheTests.Rig()
        cache = try rig.open(quota: 1 << 20)
        downloads = MirrorDownloads(cache) { _, _ in {} }
        blob = Descriptor(mediaType: "", digest: SHA256.hash(bytes), size: UInt64(bytes.count))
    }

    /// The reason why a request that must not start a download is refused; nil if it joins one.
    private func refusal(of blob: Descriptor) -> String? {
        do {
            _ = try downloads.join(blob, of: "other") { _ in
                Issue.record("a second download was started")
                throw MirrorDownload.Failure.stopping
            }
            return nil
        } catch { return error.reason }
    }

    @Test("requests share a download, and get its last byte only once it is committed")
    func shared() async throws {
        let verified = Signal()
        let running = try downloads.join(blob, of: "app") { download in
            let draft = try cache.begin(blob.digest, size: blob.size)
            try draft.file.writeAll(bytes, at: 0)
            download.noteWritten(0..<blob.size, to: draft.file, isFromOrigin: true)
            await verified.wait(after: 0)
            return try cache.commit(draft, blob.digest)
        }
        #expect(try await running.bytes(from: 0, within: .seconds(60))?.end == blob.size - 1)
        #expect(refusal(of: blob) == nil)
        #expect(refusal(of: Descriptor(mediaType: "", digest: blob.digest, size: 1)) == "size")
        try await running.awaitUse(by: "app")
        await #expect(throws: MirrorDownloads.Refusal.self, "another repository gets no unverified bytes") {
            try await running.awaitUse(by: "other", timeout: .milliseconds(10))
        }
        verified.wake()
        try await running.awaitUse(by: "other", timeout: .seconds(60))
        #expect(try await running.bytes(from: blob.size - 1, within: .seconds(60))?.end == blob.size)
        #expect(downloads.running(blob.digest) == nil)
        #expect(refusal(of: blob) == "busy", "a request that has just missed the cache starts no download")
    }

    @Test func aClientGetsOnlyTheOriginsBytesWhileAPeersAreUnverified() async throws {
        let verified = Signal()
        defer { verified.wake() }
        let running = try downloads.join(blob, of: "app") { _ in
            await verified.wait(after: 0)
            throw MirrorDownload.Failure.stopping
        }
        let file = try File.memory(name: "draft")
        for offset: UInt64 in 0..<3 {
            running.download.noteWritten(offset..<offset + 1, to: file, isFromOrigin: offset != 1)
        }
        #expect(try await running.bytes(from: 0, within: .zero)?.end == 1)
        let place = try await running.place(of: 1, interval: .zero) { _ in 7 }
        let isFromOrigin = if case .byte(7) = place { true } else { false }
        #expect(isFromOrigin)
    }

    @Test func aDownloadNeedsASlotAndFreesItAfterAFailure() async throws {
        #expect(throws: MirrorDownloads.Refusal.self) {
            try MirrorDownloads(cache) { _, _ in nil }.join(blob, of: "app") { _ in
                throw MirrorDownload.Failure.registry
            }
        }
        let freed = Monitor(0)
        let downloads = MirrorDownloads(cache) { _, _ in { freed.withLock { $0 += 1 } } }
        let running = try downloads.join(blob, of: "app") { _ in throw MirrorDownload.Failure.registry }
        await #expect(throws: MirrorDownload.Failure.registry) {
            try await running.bytes(from: 0, within: .seconds(60))
        }
        #expect(freed.withLock { $0 } == 1)
    }

    @Test("what a peer wrote is never served if the download fails, and the blob is not tried again at once")
    func failed() async throws {
        let running = try downloads.join(blob, of: "app") { download in
            let draft = try cache.begin(blob.digest, size: blob.size)
            try draft.file.writeAll(bytes, at: 0)
            download.noteWritten(0..<blob.size, to: draft.file, isFromOrigin: false)
            throw MirrorDownload.Failure.registry
        }
        await #expect(throws: MirrorDownload.Failure.registry) {
            try await running.bytes(from: 0, within: .seconds(60))
        }
        #expect(try Directory.names(rig.path + "/new").isEmpty)
        #expect(refusal(of: blob) == "failed")
    }
}

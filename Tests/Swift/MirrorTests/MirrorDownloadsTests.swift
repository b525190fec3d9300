import ChunkCore
import Concurrency
import Downloads
import Integrity
import LinuxSystem
import OCISpec
import Testing

@testable import Mirror

@Suite("Downloads of the mirror", .timeLimit(.minutes(1))) struct MirrorDownloadsTests {
    private let blob = Descriptor(mediaType: "", digest: SHA256.hash([1]), size: 1024)
    private let freed: Monitor<Int>
    private let downloads: MirrorDownloads
    /// Whether each repository's download has to avoid peers.
    private let begun = Monitor<[String: Bool]>([:])
    /// Ends the downloads that `join` has started.
    private let end = Signal()

    init() {
        let freed = Monitor(0)
        self.freed = freed
        downloads = MirrorDownloads { _ in { freed.withLock { $0 += 1 } } }
    }

    private func join(_ blob: Descriptor, of repository: String, isCached: Bool = false) throws(MirrorDownloads.Refusal)
        -> BlobStream.Reader
    {
        try downloads.join(
            blob, of: repository, from: 0, isCached: { isCached },
            fetch: { _, avoidsPeers throws(MirrorDownloads.Failure) in
                begun.withLock { $0[repository] = avoidsPeers }
                await end.wait(after: 0)
                throw .missing
            })
    }

    private func refusal(of blob: Descriptor, in repository: String, isCached: Bool = false) -> String? {
        do {
            _ = try join(blob, of: repository, isCached: isCached)
            return nil
        } catch { return error.reason }
    }

    @Test func requestsOfOneRepositoryShareADownloadAndItsSlot() async throws {
        let readers = [try join(blob, of: "host/app"), try join(blob, of: "host/app", isCached: true)]
        #expect(refusal(of: Descriptor(mediaType: "", digest: blob.digest, size: 1), in: "host/app") == "size")
        #expect(refusal(of: blob, in: "host/other", isCached: true) == "busy", "a cached blob starts no download")
        end.wake()
        for reader in readers {
            await #expect(throws: MirrorDownloads.Failure.missing) {
                try await reader.piece(with: 0..<1, within: .seconds(60))
            }
        }
        #expect(freed.withLock { $0 } == 1)
    }

    @Test func onlyALaterDownloadFromTheSameRegistryAvoidsPeers() async throws {
        let readers = try ["host/app", "host/other", "elsewhere/app"].map { try join(blob, of: $0) }
        end.wake()
        for reader in readers { _ = try? await reader.piece(with: 0..<1, within: .seconds(60)) }
        #expect(begun.withLock { $0 } == ["host/app": false, "host/other": true, "elsewhere/app": false])
    }

    @Test func aFailureBlocksTheBlobOnlyForItsRepository() async throws {
        let reader = try join(blob, of: "host/app")
        end.wake()
        await #expect(throws: MirrorDownloads.Failure.missing) {
            try await reader.piece(with: 0..<1, within: .seconds(60))
        }
        #expect(refusal(of: blob, in: "host/app") == "failed")
        #expect(refusal(of: blob, in: "host/other") == nil)
    }

    @Test func aDownloadNeedsASlot() {
        #expect(throws: MirrorDownloads.Refusal.self) {
            try MirrorDownloads { _ in nil }.join(
                blob, of: "host/app", from: 0, isCached: { false }, fetch: { _, _ in Issue.record("it was started") })
        }
    }
}

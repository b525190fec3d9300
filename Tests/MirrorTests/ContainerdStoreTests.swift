import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Mirror

@Suite("The mirror's cache beside containerd's content store") struct ContainerdStoreTests {
    private let directory: TemporaryDirectory
    private let bytes = BlobCacheTests.bytes(1, 100_000)
    private let size: UInt64 = 100_000
    private let origin = "registry.example/app"
    private var digest: Digest { SHA256.hash(bytes) }
    private var stored: String { "\(directory.path)/\(digest.hex)" }

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-mirror") }

    private func open(quota: UInt64 = 150_000, grace: Duration = .zero) throws -> BlobCache {
        try BlobCache(
            directory: directory.path + "/mirror", quota: quota, containerdBlobs: directory.path, softQuotaGrace: grace
        ) { _ in }
    }

    private func download(to cache: BlobCache) throws {
        let draft = try cache.begin(digest, size: size)
        try draft.file.writeAll(bytes, at: 0)
        _ = try cache.commit(draft, digest, from: origin)
    }

    private func isServed(by cache: BlobCache) throws -> Bool {
        try cache.open(digest, size: size, trust: .seconds(300))?.file.contents(limit: 1 << 20) == bytes
            && cache.isKnown(digest, in: origin)
    }

    enum Cause: CaseIterable { case settled, quota, fullDisk }

    @Test(arguments: Cause.allCases) func aLayerOutlivesItsOwnFileUntilContainerdRemovesIt(_ cause: Cause) throws {
        let cache = try open()
        try download(to: cache)
        try Directory.replaceFile(stored, bytes)
        switch cause {
        case .settled: cache.followContentStore(settlingTime: .zero)
        case .quota: _ = try cache.begin(SHA256.hash([1]), size: size)
        case .fullDisk: #expect(cache.shrink(by: .max, unusedFor: .zero) == size)
        }
        #expect(cache.bytes == 0 && !Directory.exists(cache.path(digest)))
        #expect(cache.shrink(by: .max, unusedFor: .zero) == 0)
        #expect(try isServed(by: cache))
        #expect(try isServed(by: open()), "after a restart")
        unlink(stored)
        cache.followContentStore()
        #expect(!cache.has(digest) && cache.repositories(of: digest).isEmpty)
    }

    @Test func aLayerThatContainerdDiscardsStaysCached() throws {
        let cache = try open()
        try download(to: cache)
        try Directory.replaceFile(stored, bytes)
        cache.followContentStore()
        let nextLayer = try cache.beginUncached(size: size)
        withExtendedLifetime(nextLayer) { cache.followContentStore(settlingTime: .zero) }
        unlink(stored)
        cache.followContentStore(settlingTime: .zero)
        #expect(try isServed(by: cache))
    }

    @Test(arguments: [true, false]) func aLayerBeyondTheQuotaIsServedIfContainerdsCopyIsIntact(isIntact: Bool) throws {
        let cache = try open(quota: 0)
        try download(to: cache)
        try Directory.replaceFile(stored, isIntact ? bytes : bytes.map { ~$0 })
        cache.followContentStore(settlingTime: .zero)
        #expect(try isServed(by: cache) == isIntact)
        #expect(cache.has(digest) == isIntact && cache.bytes == 0 && Directory.exists(stored))
    }

    @Test func aDiscardedLayerBeyondTheQuotaStaysUntilNewerOnesFillIt() throws {
        let cache = try open(quota: 50_000)
        try download(to: cache)
        cache.followContentStore(settlingTime: .zero)
        _ = try cache.begin(SHA256.hash([1]), size: 49_999)
        #expect(throws: BlobCache.NoRoom.disk) { try cache.begin(SHA256.hash([1]), size: 1 << 60) }
        #expect(try isServed(by: cache))
        #expect(try isServed(by: open(quota: 50_000)), "after a restart")
        _ = try cache.begin(SHA256.hash([1]), size: 50_000)
        #expect(!cache.has(digest))
    }

    @Test func aLayerThatPeersUseYieldsOnlyToAFullDisk() throws {
        try download(to: open())
        let cache = try open(quota: 50_000, grace: .seconds(3600))
        cache.noteUse(of: digest)
        _ = try cache.begin(SHA256.hash([1]), size: size)
        #expect(try isServed(by: cache))
        #expect(cache.shrink(by: 1, unusedFor: .seconds(3600)) == size)
    }

    @Test func aBlobOfUnknownOriginIsNotServed() throws {
        try Directory.replaceFile(stored, bytes)
        let cache = try open()
        cache.followContentStore()
        #expect(cache.unverifiedFile(digest) == nil)
    }
}

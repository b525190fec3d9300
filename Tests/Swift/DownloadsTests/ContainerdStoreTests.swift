import ChunkCore
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Downloads

@Suite("The mirror's cache beside containerd's content store") struct ContainerdStoreTests {
    private let directory: TemporaryDirectory
    private let budget: SpaceBudget
    private let bytes = BlobCacheTests.bytes(1, 100_000)
    private let size: UInt64 = 100_000
    private let origin = "registry.example/app"
    private var digest: Digest { SHA256.hash(bytes) }
    private var stored: String { "\(directory.path)/\(digest.hex)" }

    init() throws {
        directory = try TemporaryDirectory(prefix: "chunkd-mirror")
        budget = SpaceBudget(directory: directory.path)
    }

    private func open(quota: UInt64 = 150_000, grace: Duration = .zero) throws -> BlobCache {
        try BlobCache(
            directory: directory.path + "/mirror", quota: quota, budget: budget,
            work: try WorkQueue("test", threads: 2),
            containerdBlobs: directory.path, softQuotaGrace: grace
        ) { _ in }
    }

    private func download(to cache: BlobCache) throws { try BlobCacheTests.put(bytes, in: cache, from: origin) }

    private func beginOther(_ size: UInt64, in cache: BlobCache) throws {
        _ = try cache.begin(BlobCacheTests.blob(SHA256.hash([1]), size))
    }

    private func takeOver(in cache: BlobCache) -> Bool {
        cache.adopt(BlobCacheTests.blob(digest, size), checksums: BlobCacheTests.checksums(bytes), from: origin)
    }

    private func isServed(by cache: BlobCache) async -> Bool {
        await BlobCacheTests.read(digest, bytes.count, cache) == bytes && cache.isKnown(digest, in: origin)
    }

    enum Cause: CaseIterable { case passedOn, downloaded, noticed, quota, fullDisk }

    @Test(arguments: Cause.allCases) func containerdsFileIsTheOnlyCopyUntilItIsRemoved(_ cause: Cause) async throws {
        let cache = try open()
        if cause != .passedOn { try download(to: cache) }
        #expect(!takeOver(in: cache))
        try Directory.replaceFile(stored, bytes)
        switch cause {
        case .passedOn, .downloaded: #expect(takeOver(in: cache))
        case .noticed: cache.followContainerd()
        case .quota: try beginOther(150_000, in: cache)
        case .fullDisk: #expect(cache.shrink(by: .max, unusedFor: .zero) == size)
        }
        #expect(cache.bytes == 0 && !Directory.exists(cache.path(digest)))
        #expect(cache.shrink(by: .max, unusedFor: .zero) == 0)
        #expect(await isServed(by: cache))
        #expect(await isServed(by: try open()), "after a restart")
        cache.followContainerd(settlingTime: .zero)
        unlink(stored)
        cache.followContainerd()
        #expect(!cache.has(digest) && cache.repositories(of: digest).isEmpty && cache.reliesOnContainerd)
    }

    @Test(arguments: [true, false]) func aLayerThatContainerdDiscardsStaysIfThereIsRoom(hasRoom: Bool) async throws {
        let cache = try open()
        try Directory.replaceFile(stored, bytes)
        #expect(takeOver(in: cache))
        unlink(stored)
        #expect(await isServed(by: cache))
        if !hasRoom { budget.setMinFree(percent: 100) }
        cache.followContainerd()
        #expect(cache.bytes == (hasRoom ? size : 0) && !cache.reliesOnContainerd)
        #expect(await isServed(by: try open()) == hasRoom)
    }

    @Test func afterADiscardALayerKeepsItsFileUntilContainerdIsSeenToKeepIt() async throws {
        let cache = try open()
        cache.noteNotKept()
        try download(to: cache)
        try Directory.replaceFile(stored, bytes)
        cache.followContainerd()
        #expect(cache.bytes == size)
        cache.followContainerd(settlingTime: .zero)
        #expect(cache.bytes == 0 && cache.reliesOnContainerd)
        #expect(await isServed(by: cache))
    }

    @Test(arguments: [true, false]) func containerdsCopyIsServedOnlyIfItIsIntact(isIntact: Bool) async throws {
        let cache = try open(quota: 0)
        try download(to: cache)
        try Directory.replaceFile(stored, isIntact ? bytes : bytes.map { ~$0 })
        cache.followContainerd()
        #expect(await isServed(by: cache) == isIntact)
        #expect(cache.has(digest) == isIntact && cache.bytes == 0 && Directory.exists(stored))
    }

    @Test func aDiscardedLayerBeyondTheQuotaStaysUntilNewerOnesFillIt() async throws {
        let cache = try open(quota: 50_000)
        try download(to: cache)
        cache.followContainerd(settlingTime: .zero)
        try beginOther(49_999, in: cache)
        #expect(await isServed(by: cache))
        #expect(await isServed(by: try open(quota: 50_000)), "after a restart")
        try beginOther(50_000, in: cache)
        #expect(!cache.has(digest))
    }

    @Test func aLayerThatPeersUseYieldsOnlyToAFullDisk() async throws {
        try download(to: open())
        let cache = try open(quota: 50_000, grace: .seconds(3600))
        cache.noteSent(1, of: digest)
        try beginOther(size, in: cache)
        #expect(await isServed(by: cache))
        #expect(cache.shrink(by: 1, unusedFor: .seconds(3600)) == size)
    }

    @Test func aBlobOfUnknownOriginIsNotServed() throws {
        try Directory.replaceFile(stored, bytes)
        let cache = try open()
        cache.followContainerd()
        #expect(!cache.has(digest))
    }
}

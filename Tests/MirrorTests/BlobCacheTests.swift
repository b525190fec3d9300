import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization
import TestSupport
import Testing

@testable import Mirror

@Suite("Whole blobs on disk") struct BlobCacheTests {
    static let kibibyte: UInt64 = 1024

    /// A cache whose evictions are seen.
    final class Rig: Sendable {
        let directory: TemporaryDirectory
        let gone = Mutex<[Digest]>([])

        init() throws { directory = try TemporaryDirectory(prefix: "chunkd-mirror") }

        var path: String { directory.path + "/mirror" }
        func open(quota: UInt64) throws -> BlobCache {
            try BlobCache(directory: path, quota: quota) { digest in self.gone.withLock { $0.append(digest) } }
        }
    }

    static func bytes(_ seed: UInt64, _ count: Int = 1024) -> [UInt8] {
        var random = SeededGenerator(seed: seed)
        return random.bytes(count)
    }

    @discardableResult
    static func put(_ bytes: [UInt8], in cache: BlobCache) throws -> Digest {
        let digest = SHA256.hash(bytes)
        let draft = try cache.begin(digest, size: UInt64(bytes.count))
        try draft.file.writeAll(bytes, at: 0)
        _ = try cache.commit(draft, digest)
        return digest
    }

    static func read(_ digest: Digest, _ size: Int, _ cache: BlobCache, trust: Duration = .zero) throws -> [UInt8]? {
        try cache.open(digest, size: UInt64(size), trust: trust)?.file.contents(limit: size)
    }

    @Test func aBlobThatCannotBeOpenedIsNotTakenForDamaged() throws {
        let rig = try Rig()
        let cache = try rig.open(quota: 1 << 20)
        let digest = try Self.put(Self.bytes(1), in: cache)
        try Directory.rename(cache.path(digest), to: rig.path + "/aside")
        // Not even root can open a socket.
        try #require(mknod(cache.path(digest), S_IFSOCK | 0o600, 0) == 0)
        #expect(try Self.read(digest, 1024, cache) == nil)
        try Directory.rename(rig.path + "/aside", to: cache.path(digest))
        #expect(try Self.read(digest, 1024, cache) == Self.bytes(1))
    }

    @Test("for free space, the least recently used blobs go, unless they are being sent or were just used")
    func shrinks() throws {
        let rig = try Rig()
        let cache = try rig.open(quota: 1 << 20)
        let digests: [Digest] = try (1...4).map { try Self.put(Self.bytes($0), in: cache) }
        let lease: BlobCache.Lease? = cache.open(digests[0], size: 1024, trust: .zero)
        #expect(cache.shrink(by: .max, unusedFor: .seconds(120)) == 0)
        #expect(cache.shrink(by: 1025, unusedFor: .zero) == 2048)
        #expect(cache.shrink(by: .max, unusedFor: .zero) == 1024)
        withExtendedLifetime(lease) { #expect(rig.gone.withLock { $0 } == Array(digests[1...])) }
        #expect(try Directory.names(rig.path + "/blobs") == [digests[0].hex] && cache.bytes == 1024)
    }

    @Test("configs do not pile up below the quota") func smallBlobs() throws {
        let rig = try Rig()
        let large: Digest = try Self.put(Self.bytes(0, 100_000), in: try rig.open(quota: 1 << 30))
        for number in 1...2000 {
            let bytes: [UInt8] = Self.bytes(UInt64(number), 16)
            try File(path: "\(rig.path)/blobs/\(SHA256.hash(bytes).hex)", flags: O_WRONLY | O_CREAT).writeAll(
                bytes, at: 0)
        }
        let cache = try rig.open(quota: 1 << 30)
        let count: Int = try Directory.names(rig.path + "/blobs").count
        #expect(count <= BlobCache.maxSmallBlobs && cache.has(large, size: 100_000))
        #expect(cache.bytes == 100_000 + UInt64(count - 1) * 16)
    }

    @Test("what was written is found again, also by the next process; a draft is not")
    func keeps() throws {
        let rig = try Rig()
        let (one, other) = (Self.bytes(1), Self.bytes(2, 5000))
        do {
            let cache = try rig.open(quota: 1 << 20)
            let digest = try Self.put(one, in: cache)
            #expect(try Self.read(digest, one.count, cache) == one)
            #expect(!cache.has(SHA256.hash(other), size: 5000))
            let draft = try cache.begin(SHA256.hash(other), size: 5000)
            try draft.file.writeAll(other, at: 0)
            #expect(try Self.read(SHA256.hash(other), 5000, cache) == nil)
        }
        #expect(try Directory.names(rig.path + "/new") == [], "a draft that was let go of")
        let file = try File(path: rig.path + "/new/left", flags: O_WRONLY | O_CREAT)
        try file.writeAll([1, 2, 3], at: 0)
        let cache = try rig.open(quota: 1 << 20)
        #expect(cache.bytes == 1024)
        #expect(try Self.read(SHA256.hash(one), one.count, cache) == one)
        #expect(try Self.read(SHA256.hash(one), one.count - 1, cache) == nil, "another size")
        #expect(try Directory.names(rig.path + "/new") == [], "left by a crash")
    }

    @Test("in which repositories a blob is known to be is kept with it, in a file of bounded size")
    func repositories() throws {
        let rig = try Rig()
        let names = ["registry.example:5000/app", "registry.example/base"]
        let digest = SHA256.hash(Self.bytes(1))
        do {
            let cache = try rig.open(quota: 1024)
            try cache.note(digest, in: names[0])
            #expect(!cache.isKnown(digest, in: names[0]), "it is not here yet")
            try Self.put(Self.bytes(1), in: cache)
            for name in names + names { try cache.note(digest, in: name) }
        }
        let cache = try rig.open(quota: 1024)
        #expect(names.allSatisfy { cache.isKnown(digest, in: $0) })
        #expect(!cache.isKnown(digest, in: "registry.example/ba"))
        let path = "\(rig.path)/places/\(digest.hex)"
        #expect(try File(path: path, flags: O_RDONLY).size() == UInt64(names.joined().utf8.count + 2), "each once")
        let long = String(repeating: "a", count: 4000)
        for number in 0..<20 { try cache.note(digest, in: "registry.example/\(long)/\(number)") }
        #expect(cache.isKnown(digest, in: names[0]), "more than there is room for takes nothing away")
        try Self.put(Self.bytes(2), in: cache)
        #expect(!Directory.exists(path), "it went with the blob")
    }

    @Test("a damaged, torn or missing file is never given out, and is gone")
    func damage() throws {
        let rig = try Rig()
        let blobs = (1...3).map { seed in Self.bytes(UInt64(seed)) }
        do {
            let cache = try rig.open(quota: 1 << 20)
            for blob in blobs { try Self.put(blob, in: cache) }
        }
        let paths = blobs.map { "\(rig.path)/blobs/\(SHA256.hash($0).hex)" }
        try File(path: paths[0], flags: O_WRONLY).writeAll([blobs[0][100] ^ 1], at: 100)
        // As long as before, with zeros: what a power cut leaves.
        let torn = try File(path: paths[1], flags: O_WRONLY)
        try torn.truncate(to: 512)
        try torn.truncate(to: 1024)
        let cache = try rig.open(quota: 1 << 20)
        unlink(paths[2])
        // However long ago it may have been hashed: this process has not.
        for blob in blobs { #expect(try Self.read(SHA256.hash(blob), 1024, cache, trust: .seconds(1000)) == nil) }
        #expect(Set(rig.gone.withLock { $0 }) == Set(blobs.map { SHA256.hash($0) }))
        #expect(cache.bytes == 0)
        #expect(try Directory.names(rig.path + "/blobs") == [])
    }

    @Test("what this process has hashed lately is not hashed again for so long, unless the file was written to")
    func trust() throws {
        let rig = try Rig()
        let blob = Self.bytes(1)
        let digest = try Self.put(blob, in: try rig.open(quota: 1 << 20))
        // Another process: it has hashed nothing yet.
        let cache = try rig.open(quota: 1 << 20)
        #expect(!cache.isVerified(digest, within: .seconds(1000)))
        for _ in 0..<3 { #expect(try Self.read(digest, 1024, cache, trust: .seconds(1000)) == blob) }
        #expect(cache.hashedBytes == 1024 && cache.isVerified(digest, within: .seconds(1000)))
        #expect(try Self.read(digest, 1024, cache, trust: .zero) == blob)
        #expect(cache.hashedBytes == 2048)
        try File(path: "\(rig.path)/blobs/\(digest.hex)", flags: O_WRONLY).writeAll([blob[0] ^ 1], at: 0)
        #expect(try Self.read(digest, 1024, cache, trust: .seconds(1000)) == nil)
    }

    @Test("the longest unused goes first, over a restart too, and nothing that is being sent")
    func eviction() throws {
        let rig = try Rig()
        var digests: [Digest] = []
        do {
            let cache = try rig.open(quota: 4 * Self.kibibyte)
            for seed in 1...4 { digests.append(try Self.put(Self.bytes(UInt64(seed)), in: cache)) }
            #expect(cache.bytes == 4096)
            _ = cache.open(digests[0], size: 1024, trust: .zero)
            let lease = cache.open(digests[1], size: 1024, trust: .zero)
            digests.append(try Self.put(Self.bytes(5), in: cache))
            #expect(rig.gone.withLock { $0 } == [digests[2]])
            digests.append(try Self.put(Self.bytes(6, 2048), in: cache))
            #expect(rig.gone.withLock { $0 } == [digests[2], digests[3], digests[0]], "\(digests[1]) is being sent")
            #expect(try lease?.file.contents(limit: 1024) == Self.bytes(2))
        }
        // The quota of the next process may be less.
        let cache = try rig.open(quota: 2 * Self.kibibyte)
        #expect(cache.bytes <= 2048)
        #expect(rig.gone.withLock { $0.count } >= 4)
    }

    @Test("drafts count, too: what does not fit beside them is refused")
    func drafts() throws {
        let rig = try Rig()
        let cache = try rig.open(quota: 4 * Self.kibibyte)
        #expect(throws: BlobCache.NoRoom.quota) {
            try cache.begin(SHA256.hash([1]), size: 4 * Self.kibibyte + 1)
        }
        var draft: BlobCache.Draft? = try cache.begin(SHA256.hash([1]), size: 3 * Self.kibibyte)
        #expect(throws: BlobCache.NoRoom.quota) { try cache.begin(SHA256.hash([2]), size: 2 * Self.kibibyte) }
        withExtendedLifetime(draft) {}
        draft = nil
        #expect(throws: Never.self) { try cache.begin(SHA256.hash([2]), size: 2 * Self.kibibyte) }
        let huge = try rig.open(quota: 1 << 60)
        #expect(throws: BlobCache.NoRoom.disk) { try huge.begin(SHA256.hash([3]), size: 1 << 55) }
        #expect(throws: BlobCache.NoRoom.disk, "what was reserved for it is free again") {
            try huge.begin(SHA256.hash([3]), size: 1 << 59)
        }
    }
}

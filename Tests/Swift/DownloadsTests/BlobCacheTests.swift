import ChunkCore
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import Downloads

@Suite("Whole blobs on disk") struct BlobCacheTests {
    static let kibibyte: UInt64 = 1024

    /// A cache whose evictions are seen.
    final class Rig: Sendable {
        let directory: TemporaryDirectory
        let gone = Mutex<[Digest]>([])

        init() throws { directory = try TemporaryDirectory(prefix: "chunkd-mirror") }

        var path: String { directory.path + "/mirror" }
        func open(quota: UInt64) throws -> BlobCache {
            try BlobCache(
                directory: path, quota: quota, budget: SpaceBudget(directory: directory.path),
                work: try WorkQueue("test", threads: 2)
            ) { if case .evicted(let digest) = $0 { self.gone.withLock { $0.append(digest) } } }
        }
    }

    static func bytes(_ seed: UInt64, _ count: Int = 1024) -> [UInt8] {
        var random = SeededGenerator(seed: seed)
        return random.bytes(count)
    }

    static func blob(_ digest: Digest, _ size: some BinaryInteger) -> Descriptor {
        Descriptor(mediaType: "", digest: digest, size: UInt64(size))
    }

    static func checksums(_ bytes: [UInt8]) -> [PieceChecksum] {
        stride(from: 0, to: bytes.count, by: 4 << 20).map { PieceChecksum(Array(bytes[$0...].prefix(4 << 20))) }
    }

    @discardableResult
    static func put(_ bytes: [UInt8], in cache: BlobCache, from origin: String? = nil) throws -> Digest {
        let blob = blob(SHA256.hash(bytes), bytes.count)
        let draft = try #require(try cache.begin(blob))
        try draft.file.writeAll(bytes, at: 0)
        try cache.commit(draft, as: blob, checksums: checksums(bytes), from: origin)
        return blob.digest
    }

    /// A blob of one piece.
    static func read(_ digest: Digest, _ size: Int, _ cache: BlobCache) async -> [UInt8]? {
        guard let stored = cache.stored(blob(digest, size)), await stored.verify() == true else { return nil }
        return await stored.piece(0)
    }

    @Test func aBlobThatCannotBeOpenedIsNotTakenForDamaged() async throws {
        let rig = try Rig()
        let cache = try rig.open(quota: 1 << 20)
        let digest = try Self.put(Self.bytes(1), in: cache)
        try Directory.rename(cache.path(digest), to: rig.path + "/aside")
        // Not even root can open a socket.
        try #require(mknod(cache.path(digest), S_IFSOCK | 0o600, 0) == 0)
        #expect(await Self.read(digest, 1024, cache) == nil)
        try Directory.rename(rig.path + "/aside", to: cache.path(digest))
        #expect(await Self.read(digest, 1024, cache) == Self.bytes(1))
    }

    @Test("for free space, the least recently used blobs go, unless they are spared or were just used")
    func shrinks() throws {
        let rig = try Rig()
        let cache = try rig.open(quota: 1 << 20)
        let digests: [Digest] = try (1...4).map { try Self.put(Self.bytes($0), in: cache) }
        func isFirst(_ blob: Descriptor) -> Bool { blob.digest == digests[0] }
        #expect(cache.shrink(by: .max, unusedFor: .seconds(120)) == 0)
        #expect(cache.shrink(by: 1025, unusedFor: .zero, sparing: isFirst) == 2048)
        #expect(cache.shrink(by: .max, unusedFor: .zero, sparing: isFirst) == 1024)
        #expect(rig.gone.withLock { $0 } == Array(digests[1...]))
        #expect(try Directory.names(rig.path + "/blobs") == [digests[0].hex] && cache.bytes == 1024)
    }

    @Test func aResponseOutlastsTheEvictionOfItsBlob() async throws {
        let rig = try Rig()
        let cache = try rig.open(quota: 1 << 20)
        let stored = try #require(cache.stored(Self.blob(try Self.put(Self.bytes(1), in: cache), 1024)))
        let file = try #require(await stored.file(withPiece: 0))
        #expect(cache.shrink(by: .max, unusedFor: .zero) == 1024)
        #expect(
            try await stored.file(withPiece: 0, opened: file)?.bytes(at: 0, count: Self.bytes(1).count) == Self.bytes(1)
        )
        #expect(await stored.piece(0) == nil)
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
        #expect(count <= BlobCache.maxSmallBlobs && cache.has(large))
        #expect(cache.bytes == 100_000 + UInt64(count - 1) * 16)
    }

    @Test("what was written is found again, also by the next process; a draft is not")
    func keeps() async throws {
        let rig = try Rig()
        let (one, other) = (Self.bytes(1), Self.bytes(2, 5000))
        do {
            let cache = try rig.open(quota: 1 << 20)
            let digest = try Self.put(one, in: cache)
            #expect(await Self.read(digest, one.count, cache) == one)
            #expect(!cache.has(SHA256.hash(other)))
            let draft = try #require(try cache.begin(Self.blob(SHA256.hash(other), 5000)))
            try draft.file.writeAll(other, at: 0)
            #expect(await Self.read(SHA256.hash(other), 5000, cache) == nil)
        }
        #expect(try Directory.names(rig.path + "/new") == [], "a draft that was let go of")
        let file = try File(path: rig.path + "/new/left", flags: O_WRONLY | O_CREAT)
        try file.writeAll([1, 2, 3], at: 0)
        let cache = try rig.open(quota: 1 << 20)
        #expect(cache.bytes == 1024)
        #expect(await Self.read(SHA256.hash(one), one.count, cache) == one)
        #expect(await Self.read(SHA256.hash(one), one.count - 1, cache) == nil, "another size")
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
    func damage() async throws {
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
        for blob in blobs { #expect(await Self.read(SHA256.hash(blob), 1024, cache) == nil) }
        #expect(Set(rig.gone.withLock { $0 }) == Set(blobs.map { SHA256.hash($0) }))
        #expect(cache.bytes == 0)
        #expect(try Directory.names(rig.path + "/blobs") == [])
    }

    @Test(arguments: [true, false]) func damageAfterVerificationIsFoundInItsPiece(isRestarted: Bool) async throws {
        let rig = try Rig()
        let bytes = Self.bytes(1, 5 << 20)
        let first = try rig.open(quota: 1 << 30)
        let digest = try Self.put(bytes, in: first)
        let cache = isRestarted ? try rig.open(quota: 1 << 30) : first
        let stored = try #require(cache.stored(Self.blob(digest, bytes.count)))
        #expect(await (stored.piece(0) == nil) == isRestarted, "no piece is served before the blob is verified")
        #expect(await stored.verify() == true)
        try File(path: cache.path(digest), flags: O_WRONLY).writeAll([bytes[4 << 20] ^ 1], at: 4 << 20)
        #expect(await stored.piece(0)?.count == 4 << 20)
        #expect(await stored.piece(1) == nil)
        #expect(!cache.has(digest) && rig.gone.withLock { $0 } == [digest])
    }

    @Test("the longest unused goes first, over a restart too")
    func eviction() throws {
        let rig = try Rig()
        var digests: [Digest] = []
        do {
            let cache = try rig.open(quota: 4 * Self.kibibyte)
            for seed in 1...4 { digests.append(try Self.put(Self.bytes(UInt64(seed)), in: cache)) }
            #expect(cache.bytes == 4096)
            for digest in digests[..<2] { cache.noteUse(of: digest) }
            digests.append(try Self.put(Self.bytes(5), in: cache))
            #expect(rig.gone.withLock { $0 } == [digests[2]])
            digests.append(try Self.put(Self.bytes(6, 2048), in: cache))
            #expect(rig.gone.withLock { $0 } == [digests[2], digests[3], digests[0]])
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
        func begin(_ size: UInt64) throws -> BlobDraft? { try cache.begin(Self.blob(SHA256.hash([1]), size)) }
        #expect(try begin(4 * Self.kibibyte + 1) == nil)
        var draft = try begin(3 * Self.kibibyte)
        #expect(try draft != nil && begin(2 * Self.kibibyte) == nil)
        withExtendedLifetime(draft) {}
        draft = nil
        #expect(try begin(2 * Self.kibibyte) != nil)
    }
}

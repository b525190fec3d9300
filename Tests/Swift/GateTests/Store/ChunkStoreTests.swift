import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import ReadInterception
import TestSupport
import Testing

@testable import Gate

/// The store on a real file system, without the kernel's events.
@Suite struct ChunkStoreTests {
    let scratch: ScratchDirectory
    let chunks: [[UInt8]]
    private let index: ChunkIndex
    let manifest: [UInt8]
    private let bootstrap = [UInt8](repeating: 3, count: 5000)

    init() throws {
        scratch = try ScratchDirectory("store")
        chunks = (0..<5).map { number in [UInt8](repeating: UInt8(number + 1), count: number == 4 ? 1000 : 8192) }
        var end: UInt64 = 0
        index = try ChunkIndex(
            chunks: chunks.map { chunk in
                end += UInt64(chunk.count)
                return (end, SHA256.hash(chunk))
            })
        manifest = Self.manifest([bootstrap, Array("blob".utf8), index.caibx(sizes: (1, 2, 3))])
    }

    private static func manifest(_ parts: [[UInt8]]) -> [UInt8] {
        Array(([Array("config".utf8)] + parts).map { "\(SHA256.hash($0))" }.joined(separator: " ").utf8)
    }

    func open(_ root: String? = nil) throws -> Store {
        try Store(root: root ?? scratch.appending("gate"), kept: [:]) { _, _ in }
    }

    private func memory(_ bytes: [UInt8]) throws -> File {
        try bytes.withUnsafeBytes { try File.sealed(name: "test", $0) }
    }

    func add(to store: Store) throws -> StoredImage {
        try store.images.addUnvalidated(
            SHA256.hash(manifest), manifest: try memory(manifest), bootstrap: try memory(bootstrap),
            indexes: [try memory(index.caibx(sizes: (1, 2, 3)))])
    }

    func write(_ number: Int, to blob: Blob) throws {
        try chunks[number].withUnsafeBytes { raw in
            try blob.write(try VerifiedChunk(checking: raw, against: try blob.entry(number)), at: number)
        }
    }

    @Test func whatIsSyncedIsThereAgainAndWhatIsNotIsAbsent() throws {
        let blob = try #require(try add(to: open()).blobs.first)
        try write(0, to: blob)
        try write(2, to: blob)
        #expect(try blob.sync() == .synced)
        try write(3, to: blob)
        #expect(blob.resident.count == 3)
        let again = try #require(try open().images.image(SHA256.hash(manifest)).blobs.first)
        #expect((0..<5).filter { again.resident.contains($0) } == [0, 2])
        #expect(!again.isFullyCached)
    }

    @Test func aCompleteBlobSaysSoOnceAndStaysComplete() throws {
        let blob = try #require(try add(to: open()).blobs.first)
        for number in 0..<5 { try write(number, to: blob) }
        #expect(try blob.sync() == .fullyCached)
        #expect(try blob.sync() == .clean)
        let again = try #require(try open().images.image(SHA256.hash(manifest)).blobs.first)
        #expect(again.isFullyCached)
        #expect(try again.data.contents(limit: 1 << 20).starts(with: chunks.flatMap { $0 }))
    }

    @Test func damagedFilesAreRefusedWithWhatWasExpected() throws {
        let image = try add(to: open())
        let blob = try #require(image.blobs.first)
        for path in [image.directory + "/manifest", blob.path.replacing("/data", with: "/index.caibx")] {
            let file = try File(path: path, flags: O_RDWR)
            let original = try file.contents(limit: 1 << 20)
            var damaged = original
            damaged[damaged.count - 1] ^= 1
            try file.writeAll(damaged, at: 0)
            #expect(throws: StoreError.self, "\(path)") { try open().images.image(image.digest) }
            try file.writeAll(original, at: 0)
        }
        let bootstrapFile = try File(path: image.bootstrapPath, flags: O_RDWR)
        try bootstrapFile.writeAll([9], at: 100)
        #expect(throws: StoreError.self) { try open().records.withBootstrap(of: image) { _ in } }
        #expect(try open().images.image(image.digest).blobs.count == 1)
    }

    @Test func aCutBackingFileIsRefused() throws {
        let image = try add(to: open())
        try #require(image.blobs.first).data.truncate(to: 4096)
        #expect(throws: StoreError.self) { try open().images.image(image.digest) }
    }

    /// Past its end a read fails. In a hole it would give zeros.
    @Test func aBackingFileThatWasCutWhileOpenGetsNoHoleInPlaceOfItsChunks() throws {
        let blob = try #require(try add(to: open()).blobs.first)
        try write(0, to: blob)
        try blob.data.truncate(to: 0)
        #expect(throws: StoreError.self) { try write(1, to: blob) }
        #expect(try blob.data.size() == 0)
    }

    @Test func aDamagedChunkIsFoundByVerify() throws {
        let blob = try #require(try add(to: open()).blobs.first)
        try write(1, to: blob)
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 1 << 16, alignment: 4096)
        defer { buffer.deallocate() }
        #expect(try blob.verify(1, buffer: buffer))
        try blob.data.writeAll([0xFF], at: 8192 + 77)
        #expect(try !blob.verify(1, buffer: buffer))
    }

    @Test func oneBlobUnderTwoIndexesIsTwoThings() throws {
        let store = try open()
        let first = try add(to: store)
        try write(0, to: #require(first.blobs.first))
        // The same blob digest, with an index that says other bytes are its content.
        let evil = [UInt8](repeating: 66, count: 8192)
        let forged = try ChunkIndex(chunks: [(8192, SHA256.hash(evil))]).caibx(sizes: (1, 2, 3))
        let other = Self.manifest([bootstrap, Array("blob".utf8), forged])
        let second = try store.images.addUnvalidated(
            SHA256.hash(other), manifest: try memory(other), bootstrap: try memory(bootstrap),
            indexes: [try memory(forged)])
        let (a, b) = (try #require(first.blobs.first), try #require(second.blobs.first))
        #expect(a.key.blob == b.key.blob)
        #expect(a.inode != b.inode)
        #expect(b.resident.count == 0)
    }

    @Test func localCopiesAreVerifiedAndRemovalKeepsWhatOthersName() throws {
        let store = try open()
        let first = try add(to: store)
        let source = try #require(first.blobs.first)
        try write(1, to: source)
        let shared = try ChunkIndex(chunks: [(8192, SHA256.hash(chunks[1]))]).caibx(sizes: (1, 2, 3))
        let other = Self.manifest([bootstrap, Array("blob2".utf8), shared])
        let second = try store.images.addUnvalidated(
            SHA256.hash(other), manifest: try memory(other), bootstrap: try memory(bootstrap),
            indexes: [try memory(shared)])
        let target = try #require(second.blobs.first)
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 1 << 16, alignment: 4096)
        defer { buffer.deallocate() }
        #expect(throws: StoreError.self) { try target.copy(0, from: source, chunk: 0, buffer: buffer) }
        #expect(!target.resident.contains(0))
        try target.copy(0, from: source, chunk: 1, buffer: buffer)
        #expect(target.resident.contains(0))
        #expect(try target.data.bytes(at: 0, count: 8192) == chunks[1])
        #expect(try store.images.remove(first.digest) > 0)
        let (gone, bytes) = try store.removeUnnamedBlobs()
        #expect(gone.compactMap(\.open).map(\.key) == [source.key])
        #expect(bytes >= 8192)
        #expect(try store.directory.imageDigests() == [second.digest])
        #expect(Directory.exists(target.path))
    }

    @Test func aChunkWhoseFileHasAHoleIsAbsentWhateverTheMapSays() throws {
        let image = try add(to: open())
        let blob = try #require(image.blobs.first)
        for number in 0..<5 { try write(number, to: blob) }
        #expect(try blob.sync() == .fullyCached)
        // The file is exchanged for an empty one of the same size; the map still says that all is here.
        let data = try File(path: blob.path + ".new", flags: O_RDWR | O_CREAT)
        try data.truncate(to: try blob.data.size())
        try [UInt8](repeating: 2, count: 8192).withUnsafeBytes { try data.writeAll($0, at: 8192) }
        try Directory.rename(blob.path + ".new", to: blob.path)
        let again = try #require(try open().images.image(image.digest).blobs.first)
        #expect((0..<5).filter { again.resident.contains($0) } == [1])
        #expect(again.missingChunks == 4)
        #expect(!again.isFullyCached)
        // And it can be filled and complete again.
        for number in [0, 2, 3, 4] { try write(number, to: again) }
        #expect(try again.sync() == .fullyCached)
        #expect(try #require(try open().images.image(image.digest).blobs.first).isFullyCached)
    }

    @Test func aKeptFileThatIsNotTheOneInPlaceIsNotUsed() throws {
        let image = try add(to: open())
        let blob = try #require(image.blobs.first)
        let directory = blob.path.split(separator: "/").dropLast().last.map(String.init) ?? ""
        let deleted = try File(path: scratch.appending("deleted"), flags: O_RDWR | O_CREAT)
        try deleted.truncate(to: try blob.data.size())
        let store = try Store(
            root: scratch.appending("gate"), kept: ["blob." + directory: deleted, "read." + directory: deleted]
        ) { _, _ in }
        #expect(try #require(try store.images.image(image.digest).blobs.first).inode == blob.inode)
    }

    @Test func aRemovedBlobThatComesAgainIsFilledIntoItsNewFile() throws {
        let image = try add(to: open())
        let blob = try #require(image.blobs.first)
        let directory = blob.path.split(separator: "/").dropLast().last.map(String.init) ?? ""
        let store = try Store(
            root: scratch.appending("gate"), kept: ["blob." + directory: blob.data, "read." + directory: blob.reader]
        ) { _, _ in }
        #expect(try store.images.image(image.digest).blobs.first?.data === blob.data)
        _ = try store.images.remove(image.digest)
        #expect(try store.removeUnnamedBlobs().blobs.count == 1)
        let again = try #require(try add(to: store).blobs.first)
        #expect(again.inode == (try FileIdentity(path: again.path)))
        #expect(again.data !== blob.data)
    }

    @Test func noBlobGoesWhileAnImageCannotBeRead() throws {
        let store = try open()
        let image = try add(to: store)
        let manifest = try File(path: image.directory + "/manifest", flags: O_RDWR)
        try manifest.writeAll([0], at: 3)
        #expect(throws: StoreError.self) { try store.removeUnnamedBlobs() }
        #expect(try Directory.names(scratch.appending("gate/blobs")).count { $0 != "CACHEDIR.TAG" } == 1)
        // A torn image can never be mounted: it goes at the next start, and its blob with it.
        #expect(try store.removeTornImages().map(\.0) == [image.digest])
        #expect(try store.removeUnnamedBlobs().blobs.count == 1)
        #expect(try Directory.names(scratch.appending("gate/blobs")) == ["CACHEDIR.TAG"])
    }

    /// Only the first of these failures lets an engine fall back to serving the image as a tree.
    @Test(arguments: [true, false])
    func aFailedLoopMountSaysWhetherTheDeviceWasAtFault(_ isDeviceRefused: Bool) throws {
        let image = try add(to: open())
        unlink(image.bootstrapPath)
        // A directory can be opened, but no loop device takes it.
        if isDeviceRefused { try Directory.create(image.bootstrapPath, mode: 0o700) }
        let mounter = ErofsMounter(
            readAheadKiB: 512, kernel: KernelVerdict(reads: .sound, release: "7.3"), log: try GateLog(.text),
            spreadForm: .metabox)
        let failure = #expect(throws: ErofsMounter.LoopFailure.self) { try mounter.mount(image, loopsOn: []) }
        #expect(failure?.hasNoDevice == isDeviceRefused)
    }

    @Test func aFileSystemWithoutPreContentEventsIsRefusedByName() throws {
        let error = #expect(throws: StoreError.self) { try Store(root: "/dev/shm/chunkd-test", kept: [:]) { _, _ in } }
        #expect(error?.message.contains("tmpfs") == true)
        try Directory.removeFlat("/dev/shm/chunkd-test")
    }

    @Test func aNewerStoreIsRefused() throws {
        _ = try open()
        try Directory.replaceFile(scratch.appending("gate/FORMAT"), Array("2\n".utf8))
        #expect(throws: StoreError.self) { try open() }
    }

    @Test func aJournalRemembersWhatWasNotAnswered() throws {
        let journal = try AccessJournal.create(capacity: 1000)
        let record = AccessJournal.Record(
            descriptor: 37, shard: 2, device: 5, inode: 6, range: 4096..<8192, since: .now, pid: 4711)
        journal.record(record)
        var other = record
        other.descriptor = 40
        journal.record(other)
        journal.clear(40)
        #expect(try AccessJournal(file: journal.file).pending() == [record])
    }

    @Test func anOlderWorkersRecordCountsFromNow() throws {
        let journal = try AccessJournal.create(capacity: 100)
        let old = Monotonic.now.subtracting(milliseconds: 1_000_000)
        journal.record(
            .init(descriptor: 9, shard: 1, device: 5, inode: 6, range: 0..<4096, since: old, pid: 4711))
        journal.clear(9)
        // It writes 40 bytes of the slot and leaves the rest as it was.
        var slot: [UInt8] = []
        for word in [1 | 1 << 32, 5, 6, 8192, 12288] as [UInt64] { slot += withUnsafeBytes(of: word) { Array($0) } }
        try journal.file.writeAll(slot, at: 9 * 64)
        let found = try #require(try journal.pending().first)
        #expect(found.range == 8192..<12288)
        #expect(found.pid == 0)
        #expect(Monotonic.now.milliseconds(since: found.since) < 10_000)
    }
}

extension ImageStore {
    /// Adds an image whose bootstrap is any bytes with the right digest.
    fileprivate func addUnvalidated(
        _ digest: Digest, manifest: File, bootstrap: File, indexes: [File]
    ) throws(StoreError) -> StoredImage {
        let image: NativeImage = try addBlobs(of: digest, manifest: manifest, bootstrap: bootstrap, indexes: indexes)
        return try add(image) { path throws(StoreError) in
            try StoreFiles.copyChecked(bootstrap, to: path, limit: 1 << 20, digest: image.digests.bootstrap)
        }
    }
}

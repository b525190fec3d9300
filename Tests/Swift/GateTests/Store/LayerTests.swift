import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

/// Layers of OCI images in the store, on a real file system.
@Suite struct LayerTests {
    /// What may be wrong after a power cut, or on a disk that rots.
    enum Damage: String, CaseIterable {
        case emptyFiles, halfOfTheHeaders, otherIndex, cutData
    }

    private let scratch: ScratchDirectory
    private let archive: [UInt8]
    private var layer: Digest { SHA256.hash(archive) }

    init() throws {
        scratch = try ScratchDirectory("layers")
        var tar = TarArchive()
        for number in 0..<100 { tar.add("file-\(number)", .file, [UInt8](repeating: UInt8(number), count: 5000)) }
        archive = tar.whole
    }

    private func open() throws -> Store { try Store(root: scratch.appending("gate"), kept: [:]) { _, _ in } }

    private func add(_ draft: any StagedDraft, _ index: ChunkIndex, to store: Store) throws -> Blob? {
        try store.layers.add(draft, index, as: try store.layers.stage(draft, index))
    }

    private func write(to store: Store) throws -> Blob { try write(archive, to: store) }

    private func write(_ archive: [UInt8], to store: Store) throws -> Blob {
        let draft = try store.layers.begin(SHA256.hash(archive))
        try archive.withUnsafeBytes { try draft.append($0) }
        return try #require(try add(draft, try draft.finish(), to: store))
    }

    private func damage(_ damage: Damage, _ key: ResidencyMap.Key) throws {
        let directory = scratch.appending("gate/layers/\(layer.hex)/")
        let blob = scratch.appending("gate/blobs/\(SHA256.hash(key.blob.rawBytes + key.index.rawBytes).hex)/data")
        func cut(_ path: String, to part: UInt64) throws {
            let file = try File(path: path, flags: O_RDWR)
            try file.truncate(to: try file.size() * part / 2)
        }
        switch damage {
        case .emptyFiles: for name in ["index", "headers.zst", "sum"] { try cut(directory + name, to: 0) }
        case .halfOfTheHeaders: try cut(directory + "headers.zst", to: 1)
        case .otherIndex: try File(path: directory + "index", flags: O_WRONLY).writeAll([0x30], at: 0)
        case .cutData: try cut(blob, to: 1)
        }
    }

    /// Dropping them would queue all dirty pages at once, and the start would wait for the disk.
    @Test func aNewLayerKeepsItsPages() throws {
        // Another program may drop all caches at any moment.
        let isKept = try (0..<3).contains { attempt in
            let store = try Store(root: scratch.appending("gate-\(attempt)"), kept: [:]) { _, _ in }
            let draft = try store.layers.begin(layer)
            try archive.withUnsafeBytes { try draft.append($0) }
            let index = try draft.finish()
            try File(path: store.directory.layer(layer).staged.path + "/data", flags: O_RDONLY).writeBack()
            let data = try #require(try add(draft, index, to: store)).data
            return try data.cachedRanges() == [0..<data.size()]
        }
        #expect(isKept)
    }

    /// Pieces of 16 MiB have more chunks than can be under way at once.
    @Test(arguments: [300_001, 16 << 20], HashingMode.allCases)
    func chunksThatAreWrittenInParallelMatchTheirIndexAndTheArchive(pieceSize: Int, hashing: HashingMode) throws {
        var (tar, random) = (TarArchive(), SeededGenerator.ofThisRun())
        for (number, size) in [5 << 20, 1, 70_000, 3 << 20, 200_000].enumerated() {
            tar.add("file-\(number)", .file, random.bytes(size))
        }
        let (archive, store) = (tar.whole, try open())
        let draft = try store.layers.begin(SHA256.hash(archive), hasher: .selected(by: hashing))
        try archive.withUnsafeBytes { bytes in
            for start in stride(from: 0, to: bytes.count, by: pieceSize) {
                try draft.append(UnsafeRawBufferPointer(rebasing: bytes[start...].prefix(pieceSize)))
            }
        }
        let blob = try #require(try add(draft, try draft.finish(), to: store))
        let buffer = try PrivateBuffer(size: Limits.maxChunkSize)
        defer { withExtendedLifetime(buffer) {} }
        #expect(blob.boundaries.count > 8)
        for chunk in 0..<blob.boundaries.count { #expect(try blob.verify(chunk, buffer: buffer.bytes)) }
        #expect(try store.layers.prove(blob))
    }

    @Test(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
    func aSyncDoesNotRecordWhatAFailedWritebackLost() throws {
        let disk = try FaultyDisk(.ext4, size: 256 << 20, journal: .onHealthyDisk)
        defer { disk.remove() }
        var tar = TarArchive()
        tar.add("file", .file, [UInt8](repeating: 1, count: SyncSteps.minBytes))
        let blob = try write(tar.whole, to: Store(root: disk.path + "/gate", kept: [:]) { _, _ in })
        try disk.failNextWrite()
        // Which call gets the error depends on other syncs on the machine.
        try? blob.writeBack { true }
        _ = try? blob.sync()
        let buffer = try PrivateBuffer(size: Limits.maxChunkSize)
        defer { withExtendedLifetime(buffer) {} }
        for chunk in 0..<blob.boundaries.count where blob.resident.contains(chunk) {
            #expect(try blob.verify(chunk, buffer: buffer.bytes))
        }
    }

    @Test func pagesAreDroppedOnlyAfterASuccessfulSync() throws {
        let blob = try write(to: open())
        let all = 0..<blob.boundaries.rawSize
        #expect(!blob.dropCacheIfDurable(all))
        _ = try blob.sync()
        #expect(blob.dropCacheIfDurable(all))
        blob.discard([0])
        #expect(!blob.dropCacheIfDurable(all))
    }

    @Test(arguments: Damage.allCases)
    func aDamagedLayerIsNotHereAndCanBeBroughtAgain(_ kind: Damage) throws {
        let key = try write(to: open()).key
        #expect(try open().layers.layer(layer).index == key.index)
        try damage(kind, key)

        let store = try open()
        let error = #expect(throws: StoreError.self) { try store.layers.layer(layer) }
        #expect(error?.errno == ENOENT, "\(String(describing: error))")
        #expect(try write(to: store).isComplete)
        #expect(try store.layers.layer(layer).index == key.index)
    }

    /// A directory in its place fails every read, also for root.
    private func makeIndexUnreadable(in store: Store) throws {
        let path: String = store.directory.layer(layer).path + "/index"
        unlink(path)
        try Directory.create(path, mode: 0o700)
        try StoreFiles.writeNew(path + "/entry", [])
    }

    @Test func anUnreadableLayerIsNotTakenForMissing() throws {
        let store = try open()
        #expect(try !store.layers.contains(layer))
        _ = try write(to: store)
        #expect(try store.layers.contains(layer))
        try makeIndexUnreadable(in: store)
        #expect(throws: StoreError.self) { try store.layers.contains(layer) }
        let before: UInt64 = ToleratedErrors.count
        #expect(!store.layers.isUsable(layer))
        #expect(ToleratedErrors.count > before)
    }

    @Test func aKeptLayerThatCannotBeReadKeepsItsBlob() throws {
        let store = try open()
        let blob = try write(to: store)
        try makeIndexUnreadable(in: store)
        var tar = TarArchive()
        tar.add("other", .file, [UInt8](repeating: 1, count: 100_000))
        let other = try write(tar.whole, to: store)
        _ = try store.removeUnnamedBlobs(kept: [layer])
        #expect(blob.isInPlace && !other.isInPlace)
        _ = try open().removeUnnamedBlobs(kept: [layer])
        #expect(blob.isInPlace)
    }

    @Test func aKeptLayerThatIsDamagedOrMissingPreventsNoRemoval() throws {
        let store = try open()
        let blob = try write(to: store)
        try File(path: store.directory.layer(layer).path + "/index", flags: O_WRONLY).writeAll([0x30], at: 64)
        _ = try store.removeUnnamedBlobs(kept: [layer, blob.key.index])
        #expect(!blob.isInPlace)
    }

    @Test func anImageThatCannotBeLoadedHidesNoOther() throws {
        let store = try open()
        let missing: Digest = try write(to: store).key.index
        let parts = OCIImageRecord(
            snapshot: layer, chain: layer, bootstrap: SHA256.hash(archive), layer: try store.layers.layer(layer))
        let image = try store.images.addOCIImage(
            parts, manifest: [], bootstrap: StagedBootstrap(archive, in: store.directory))
        #expect(store.images.loadable(among: [missing, image.digest]).map(\.digest) == [image.digest])
    }

    @Test func onlyInvalidBytesCountAgainstALayer() throws {
        struct Unknown: Error {}
        let store = try open()
        let blob = try write(to: store)
        let files: LayerFiles = store.directory.layer(layer)
        for cause in [Unknown(), SystemError(ENOMEM, "read")] as [any Error] {
            let error = #expect(throws: StoreError.self) { try files.requireInvalidBytes(cause) }
            #expect(error?.isDamage == false)
        }
        try File(path: files.path + "/headers.zst", flags: O_WRONLY).writeAll([0, 0, 0, 0], at: 0)
        #expect(try !files.matches(blob) && !files.headersAreWholeArchive())
        let error = #expect(throws: StoreError.self) { try files.eachEntry { _ in } }
        #expect(error?.isDamage == true)
    }

    @Test func anotherImagesBlobIsCompletedBeforeTheLayerIsAdded() throws {
        let store: Store = try open()
        let draft = try store.layers.begin(layer)
        try archive.withUnsafeBytes { try draft.append($0) }
        let index: ChunkIndex = try draft.finish()
        let sizes = ContentChunker.Parameters.standard
        let file: [UInt8] = index.caibx(sizes: (min: sizes.min, average: sizes.average, max: sizes.max))
        let key = ResidencyMap.Key(blob: layer, index: SHA256.hash(file))
        _ = try store.blobs.addBlob(key, index: try File.sealed(name: "index", file))
        let blob: Blob = try store.blobs.blob(key)
        #expect(!blob.isComplete)
        store.layers.completeBlob(from: draft, index, turn: ImageTurn())
        #expect(blob.isComplete && !store.layers.isUsable(layer))
        #expect(try add(draft, index, to: store) === blob)
    }
}

import ChunkCore
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

/// The parts of the store, each without the others.
@Suite struct StorePartsTests {
    private let scratch: ScratchDirectory
    private let directory: StoreDirectory
    private let digest = SHA256.hash(Array("content".utf8))

    init() throws {
        scratch = try ScratchDirectory("parts")
        directory = StoreDirectory(root: scratch.appending("gate"))
        try directory.prepare(needsMarks: false)
    }

    @Test func aStagedDirectoryIsInvisibleUntilItIsCommitted() throws {
        let path = directory.image(digest)
        #expect(try StoreFiles.stage(path) == directory.root + "/images/.new-" + digest.hex)
        #expect(try directory.names(of: "images").isEmpty)
        try StoreFiles.commit(path)
        #expect(try directory.imageDigests() == [digest])
    }

    @Test func unfinishedFilesThatCannotBeListedMayExist() throws {
        #expect(directory.unfinished.isEmpty)
        try StoreFiles.writeNew(directory.unfinished.directory, [])
        #expect(!directory.unfinished.isEmpty)
    }

    @Test func aStartRemovesWhatWasNotCommitted() throws {
        let staged = try StoreFiles.stage(directory.layer(digest).path)
        try directory.prepare(needsMarks: false)
        #expect(!Directory.exists(staged))
    }

    @Test func anInvalidLayerAndItsIndexerAreKnownToTheNextProcess() throws {
        try Directory.create(directory.layer(digest).path, mode: 0o700)
        try StoreFiles.writeNew(directory.layer(digest).path + "/voucher", Array("indexer".utf8))
        let trust = LayerTrust(directory)
        #expect(trust.isAttested(digest) && trust.indexer(of: digest) == "indexer" && !trust.isInvalid(digest))
        try trust.distrust("indexer", for: digest)
        let next = LayerTrust(directory)
        #expect(next.isInvalid(digest) && next.distrusts("indexer") && !next.distrusts("another"))
    }

    @Test func aManifestWithAnotherDigestIsRefused() throws {
        try Directory.create(directory.image(digest), mode: 0o700)
        try StoreFiles.writeNew(directory.image(digest) + "/manifest", Array("other".utf8))
        let error = #expect(throws: StoreError.self) { try ImageRecords(directory).manifestDigests(of: digest) }
        #expect(error?.code == .digestMismatch)
    }

    @Test func anyBlobMayBeInUseWhileALiveImageCannotBeRead() throws {
        try Directory.create(directory.image(digest), mode: 0o700)
        let live = LiveImages(records: ImageRecords(directory), needsMarks: false) { _ in true }
        #expect(try live.all() == [digest])
        #expect(try live.isInUse(.init(blob: digest, index: digest)))
    }
}

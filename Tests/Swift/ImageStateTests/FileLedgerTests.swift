import ChunkCore
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import ImageState

@Suite("Rights to the files of models") struct FileLedgerTests {
    private let directory: TemporaryDirectory
    private let content: ContentStore
    private let ledger: FileLedger
    private let layer = SHA256.hash([0])
    private let mine = FileAccess(secret: SHA256.hash([1]), repository: "hf://a/b")
    private let theirs = FileAccess(secret: SHA256.hash([2]), repository: "other.test/b")
    private let open = FileAccess(secret: nil, repository: "hf://c/d")

    init() throws {
        directory = try TemporaryDirectory(prefix: "chunkd-ledger")
        content = try ContentStore(directory: directory.path + "/content")
        ledger = FileLedger(content: content, disk: try WorkQueue("test", threads: 1))
    }

    @Test func onlyTheSameKeyOrAPublicCopyAdmits() async throws {
        try await ledger.record(mine, to: layer)
        #expect(await ledger.admits(FileAccess(secret: mine.secret, repository: "hf://fork/b"), to: layer))
        for access in [theirs, open] { #expect(await !ledger.admits(access, to: layer)) }
        try await ledger.record(open, to: layer)
        #expect(await ledger.admits(theirs, to: layer))
        #expect(await ledger.entries(of: layer) == [mine, open])
    }

    @Test(arguments: ["", "\n", "abc hf://a/b\n", "public\n", "public hf://a", "\0\0 \0\n"])
    func aDamagedRecordAdmitsNobody(text: String) async throws {
        try content.write(.access, layer, Array(text.utf8))
        #expect(await !ledger.admits(open, to: layer))
    }

    @Test func aClaimStaysContestedAfterItsRivalHasEnded() {
        let claim = ledger.claim([layer: mine])
        ledger.end(ledger.claim([layer: mine]))
        #expect(!claim.isContested(layer))
        ledger.end(ledger.claim([layer: theirs]))
        #expect(claim.isContested(layer))
        #expect(!ledger.claim([layer: mine]).isContested(layer))
    }

    @Test func anUnreadableRecordIsNotOverwritten() async throws {
        for kind in ["access", "parents"] {
            try #require(symlink("none", "\(content.directory)/\(layer.hex).\(kind)") == 0)
        }
        await #expect(throws: SystemError.self) { try await ledger.record(mine, to: layer) }
        #expect(await ledger.readableEntries(of: layer) == nil)
        try content.addParent(layer, of: layer)
        #expect(content.parents(of: layer).isEmpty)
    }

    @Test func aFailedReadNamesItsFile() throws {
        let path: String = "\(content.directory)/\(layer.hex).access"
        // An empty directory may have size 0, and would not be read.
        for name in [path, path + "/entry"] { try Directory.create(name, mode: 0o700) }
        #expect(throws: SystemError(EISDIR, "pread", path)) { try content.read(.access, layer, limit: 1 << 20) }
    }
}

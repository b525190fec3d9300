import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

/// Each new `WithheldImages` stands for another process.
@Suite struct WithheldImagesTests {
    private let scratch: ScratchDirectory
    private let directory: StoreDirectory
    private let secret: Digest = SHA256.hash([1] as [UInt8])
    private let open: Digest = SHA256.hash([2] as [UInt8])
    private var releasedList: String { directory.root + "/withheld" }

    init() throws {
        scratch = try ScratchDirectory("withheld")
        directory = StoreDirectory(root: scratch.appending("gate"))
        try directory.prepare(needsMarks: false)
    }

    private func add(_ image: Digest, _ withheld: WithheldImages) throws {
        try withheld.markIfNeeded(image, staged: try StoreFiles.stage(directory.image(image)))
        try StoreFiles.commit(directory.image(image))
    }

    private func withheldAfterRestart() -> [Digest] { [secret, open].filter(WithheldImages(directory).contains) }

    @Test func aNodeThatWithholdsNothingStoresNothing() throws {
        let withheld = WithheldImages(directory)
        try add(open, withheld)
        try withheld.replace(with: [])
        #expect(withheldAfterRestart().isEmpty && !Directory.exists(releasedList))
    }

    @Test func aMarkerComesWithItsImageAndOutlastsItsReplacement() throws {
        let withheld = WithheldImages(directory)
        try withheld.replace(with: [secret])
        for image in [secret, open] { try add(image, withheld) }
        #expect(withheldAfterRestart() == [secret])
        try #require(unlink(releasedList) == 0)
        try add(secret, WithheldImages(directory))
        #expect(withheldAfterRestart() == [secret])
    }

    @Test func aListMarksAndReleasesStoredImages() throws {
        let withheld = WithheldImages(directory)
        for image in [secret, open] { try add(image, withheld) }
        try withheld.replace(with: [secret, open])
        #expect(withheldAfterRestart() == [secret, open])
        try withheld.replace(with: [secret])
        #expect(withheldAfterRestart() == [secret] && !withheld.contains(open))
    }

    @Test func anImageThatWasNamedToAnEarlierProcessIsMarked() throws {
        try WithheldImages(directory).replace(with: [secret])
        let next = WithheldImages(directory)
        for image in [secret, open] { try add(image, next) }
        #expect(withheldAfterRestart() == [secret, open])
        try next.replace(with: [secret])
        #expect(withheldAfterRestart() == [secret])
    }

    @Test func aReleasedListAppliesUntilItsImagesAreMarked() throws {
        for image in [secret, open] { try add(image, WithheldImages(directory)) }
        try StoreFiles.writeNew(releasedList, StoreFiles.list(of: [secret]))
        #expect(withheldAfterRestart() == [secret])
        try WithheldImages(directory).replace(with: [secret])
        #expect(withheldAfterRestart() == [secret])
        // This is how 0.4.0 reads it. After the error, it withholds every image.
        let file = try File(path: releasedList, flags: O_RDONLY)
        #expect(throws: StoreError.self) { try StoreFiles.digests(in: file) }
    }

    /// Nil stands for a file that cannot be opened.
    @Test(arguments: [nil, "\0\0\0", String(repeating: "b", count: 64) + "\naaa"] as [String?])
    func aDamagedListWithholdsEveryImageUntilItIsReplaced(text: String?) throws {
        if let text {
            try StoreFiles.writeNew(releasedList, Array(text.utf8))
        } else {
            try #require(symlink("absent", releasedList) == 0)
        }
        #expect(withheldAfterRestart() == [secret, open])
        let withheld = WithheldImages(directory)
        try withheld.replace(with: [])
        #expect(withheldAfterRestart().isEmpty && !withheld.contains(secret))
    }

    @Test func aFailedSaveIsReportedAndRepeated() throws {
        let withheld = WithheldImages(directory)
        // A directory in the place of the temporary file makes every save fail.
        try #require(mkdir(releasedList + ".new", 0o700) == 0)
        for _ in 0..<2 { #expect(throws: StoreError.self) { try withheld.replace(with: [secret]) } }
        #expect(withheld.contains(secret))
        try #require(rmdir(releasedList + ".new") == 0)
        try withheld.replace(with: [secret])
        #expect(Directory.exists(releasedList))
    }
}

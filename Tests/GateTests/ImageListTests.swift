import ChunkCore
import Glibc
import TestSupport
import Testing

@testable import Gate

struct ImageListTests {
    /// Nil stands for a file that cannot be opened.
    @Test(arguments: [nil, "\0\0\0", String(repeating: "b", count: 64) + "\naaa"] as [String?])
    func aDamagedListMayContainAnyImageUntilItIsReplaced(text: String?) throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let path = directory.path + "/list"
        let image = try #require(Digest("sha256:" + String(repeating: "a", count: 64)))
        #expect(ImageList(path: path).mayContain(image) == false)

        if let text {
            try StoreFiles.writeNew(path, Array(text.utf8))
        } else {
            try #require(symlink("absent", path) == 0)
        }
        let list = ImageList(path: path)
        #expect(list.contains(image) == nil)
        #expect(list.mayContain(image) == true)

        try list.replace(with: [])
        #expect(list.mayContain(image) == false)
        #expect(ImageList(path: path).mayContain(image) == false)
    }

    @Test func aFailedSaveIsReportedAndKeepsThePreviousList() throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let path = directory.path + "/list"
        let old = try #require(Digest("sha256:" + String(repeating: "a", count: 64)))
        let new = try #require(Digest("sha256:" + String(repeating: "b", count: 64)))
        let list = ImageList(path: path)
        try list.replace(with: [old])

        // A directory in the place of the temporary file makes every save fail.
        try #require(mkdir(path + ".new", 0o700) == 0)
        for _ in 0..<2 { #expect(throws: StoreError.self) { try list.replace(with: [old, new]) } }
        #expect(list.contains(new) == true)
        #expect(ImageList(path: path).contains(old) == true)

        list.replaceOrDelete(with: [old, new])
        #expect(ImageList(path: path).contains(old) == nil)

        try #require(rmdir(path + ".new") == 0)
        try list.replace(with: [old, new])
        #expect(ImageList(path: path).contains(new) == true)
    }
}

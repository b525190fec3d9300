import ChunkCore
import Glibc
import TestSupport
import Testing

@testable import Gate

struct ImageListTests {
    @Test func aListThatCannotBeSavedIsDeleted() throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let path = directory.path + "/list"
        let old = try #require(Digest("sha256:" + String(repeating: "a", count: 64)))
        let new = try #require(Digest("sha256:" + String(repeating: "b", count: 64)))
        let list = ImageList(path: path)
        list.replace(with: [old])
        #expect(ImageList(path: path).contains(old) == true)

        // A directory in the place of the temporary file makes every save fail.
        try #require(mkdir(path + ".new", 0o700) == 0)
        list.replace(with: [old, new])
        #expect(list.contains(new) == true)
        #expect(ImageList(path: path).contains(old) == nil)

        try #require(rmdir(path + ".new") == 0)
        list.replace(with: [old, new])
        #expect(ImageList(path: path).contains(new) == true)
    }
}

import ChunkCore
import LinuxSystem
import Testing

@testable import Gate

@Suite("The parts that administer images") struct ImagePartsTests {
    private func digest(_ digit: Character) throws -> Digest {
        try #require(Digest(hex: String(repeating: digit, count: 64)))
    }

    @Test func onlyImageFileSystemsInTheStoreCountAsMounted() throws {
        let (erofs, tree, other, foreign) = (try digest("a"), try digest("b"), try digest("c"), try digest("d"))
        let directory = StoreDirectory(root: "/state/gate")
        let mounts = [
            (directory.mountPoint(erofs), "erofs"), (directory.mountPoint(tree), MountEntry.treeType),
            (directory.mountPoint(other), "tmpfs"), (StoreDirectory(root: "/other").mountPoint(foreign), "erofs"),
        ]
        let entries = try mounts.map { try #require(MountEntry(line: "30 1 0:40 / \($0.0) ro - \($0.1) none ro")) }
        let table = MountTable(directory: directory, entries: entries)
        #expect(table.images == [erofs, tree])
        #expect([erofs, tree, other, foreign].map(table.isMounted) == [true, true, false, false])
        #expect(table[other].map(\.type) == ["tmpfs"])
    }

    @Test func aNewLayerIsSparedForADayUnlessItIsForgotten() throws {
        let (kept, forgotten) = (try digest("a"), try digest("b"))
        let layers = NewLayers()
        layers.note(kept)
        layers.note(forgotten)
        layers.forget { $0 == forgotten }
        let hour = 3_600_000
        #expect(layers.spared(at: Monotonic.now.adding(milliseconds: 23 * hour)) == [kept])
        #expect(layers.spared(at: Monotonic.now.adding(milliseconds: 24 * hour)).isEmpty)
    }

    @Test func aRemovedImagesLayerIsResumableOnlyIfADownloadCountsOnIt() throws {
        let stored: [Digest] = try "abcd".map(digest)
        let layers = NewLayers()
        layers.note(stored[1])
        layers.release(Array(stored[..<3]))
        layers.note(stored[2])
        #expect(layers.unreleased(among: stored) == Array(stored[1...]))
    }

    @Test func aRemovedLayerIsForgotten() throws {
        let stored = try "ab".map(digest)
        let layers = NewLayers()
        layers.release(stored)
        layers.noteRemoved([stored[0]])
        #expect(layers.unreleased(among: stored) == [stored[0]])
    }
}

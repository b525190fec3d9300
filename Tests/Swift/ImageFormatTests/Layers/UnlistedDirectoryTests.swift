import ImageFormat
import TestSupport
import Testing

@Suite("Directories that a layer does not list are created as containerd creates them")
struct UnlistedDirectoryTests {
    private func layer(_ files: String...) -> TarArchive {
        var archive: TarArchive = TarArchive()
        for file in files { archive.add(file) }
        return archive
    }

    @Test func aSetGroupIDDirectoryPassesOnItsGroupButNotItsBit() throws {
        var lower: TarArchive = TarArchive()
        lower.add("srv", .directory, mode: 0o2775, owner: (7, 50))
        let tree: MergedTree = try MergedTree(lower, layer("srv/a/b/file"))
        #expect(tree.attributes("srv/a") == .init(permissions: 0o755, gid: 50))
        #expect(tree.attributes("srv/a/b") == .init(permissions: 0o755))
    }

    /// The number of entries that a tree accepts, of `count` that each imply `depth` directories.
    private func accepted(_ count: Int, depth: Int) throws -> (entries: Int, error: LayerError?) {
        var archive = TarArchive()
        for number in 0..<count {
            archive.add("f", pax: [("path", "\(number)" + String(repeating: "/d", count: depth))])
        }
        var tree = LayerTree()
        tree.begin(device: 0)
        for (number, entry) in try SplitLayer(archive.whole).entries.enumerated() {
            do { try tree.apply(entry) } catch { return (number, error) }
        }
        return (count, nil)
    }

    @Test func fewEntriesCannotImplyMillionsOfDirectories() throws {
        let (entries, error) = try accepted(1000, depth: 2000)
        #expect(entries == 32 && error?.code == .limitExceeded)
    }

    @Test func aLargeLayerMayListNoneOfItsDirectories() throws {
        #expect(try accepted(9000, depth: 8).entries == 9000)
    }

    @Test func linksAreResolvedWithinEachLowerLayer() throws {
        var first: TarArchive = TarArchive()
        first.add("usr/lib/x", .directory, mode: 0o750)
        first.add("usr/lib/x/y", .directory, mode: 0o700)
        first.add("usr/lib/later", .directory, mode: 0o705)
        first.add("usr/lib/up", .symlink, link: "../lib/x/y")
        for name in ["lib", "listed"] { first.add(name, .symlink, link: "usr/lib") }
        first.add("absolute", .symlink, link: "/lib/x")
        first.add("elsewhere", .symlink, link: "target")
        first.add("loop", .symlink, link: "loop")
        var second: TarArchive = TarArchive()
        second.add("usr/lib/x", .directory, mode: 0o777)
        second.add("target", .directory, mode: 0o700)
        second.add("listed", .directory, mode: 0o770)
        let third: TarArchive = layer("lib/x/y/f", "lib/up/f", "absolute/y/f", "listed/x/f", "elsewhere/f", "loop/f")
        let tree: MergedTree = try MergedTree(first, second, third, layer("lib/later/f"))
        let modes: [String: UInt16] = [
            "lib/x": 0o750, "lib/x/y": 0o700, "lib/up": 0o700, "absolute": 0o750, "absolute/y": 0o700,
            "listed": 0o770, "listed/x": 0o750, "elsewhere": 0o755, "loop": 0o755, "lib/later": 0o705,
        ]
        for (path, mode) in modes { #expect(tree.attributes(path)?.permissions == mode, "\(path)") }
    }

    @Test func aWhiteoutOrAFileEndsTheSearchButAnOpaqueMarkerDoesNot() throws {
        var lower: TarArchive = TarArchive()
        for name in ["removed", "replaced", "o/hidden"] { lower.add(name, .directory, mode: 0o700) }
        lower.add("o/hidden/old")
        let tree: MergedTree = try MergedTree(
            lower, layer(".wh.removed", "replaced", "o/.wh..wh..opq"), layer("removed/f", "replaced/f", "o/hidden/f"))
        #expect(["removed", "replaced", "o/hidden"].map { tree.attributes($0)?.permissions } == [0o755, 0o755, 0o700])
        #expect(tree.body("o/hidden/old") == "nothing")
    }

    @Test func anOpaqueMarkerInTheRootHidesNothing() throws {
        #expect(try MergedTree(layer("old"), layer(".wh..wh..opq", "new")).paths == ["new", "old"])
    }
}

import ChunkCore
import TestSupport
import Testing

@testable import ImageFormat

@Suite("A layer with a file system of its own")
struct SingleLayerTests {
    @Test func itsTreeIsInADirectoryAndKeepsItsWhiteouts() throws {
        var archive = TarArchive()
        for name in [".wh.gone", "opaque/.wh..wh..opq", ".wh.again", "again/new", ".wh..", ".wh..."] {
            archive.add(name)
        }
        let trees = try StackedLayers(archives: [archive.whole, archive.whole]).trees
        #expect(try trees[1].layerEntry(at: [Array("gone".utf8)]) == nil, "the lowest layer has a whiteout")
        let tree = trees[0]
        let top = try tree.entries(of: tree.root)
        #expect(top.map(\.name) == [Array("fs".utf8)])
        let entries = try tree.entries(of: top[0].node)
        #expect(entries.map { String(decoding: $0.name, as: UTF8.self) } == ["again", "gone", "opaque"])
        #expect(try tree.node(entries[1].node).device == .init(major: 0, minor: 0))
        for directory in [entries[0], entries[2]] {
            #expect(try tree.attributes(of: directory.node).map(\.name) == [Array("trusted.overlay.opaque".utf8)])
        }
    }

    @Test func lowerLayersAreNotReadForListedDirectories() throws {
        struct Unreadable: LowerLayers {
            let count = 3
            func entry(at path: [[UInt8]], in layer: Int) throws(LayerError) -> LowerEntry? {
                throw LayerError(.conflict, "read")
            }
        }
        var archive = TarArchive()
        archive.add("listed", .directory)
        for name in ["listed/file", "listed/.wh.other", "implied/file"] { archive.add(name) }
        let entries = try SplitLayer(archive.whole).entries
        var tree = LayerTree(above: Unreadable())
        tree.begin(device: 1)
        for entry in entries.dropLast() { try tree.apply(entry) }
        #expect(throws: LayerError(.conflict, "read")) { try tree.apply(entries[3]) }
    }

    @Test(arguments: [["b/.wh..wh..opq", "b/.wh.c"], [".wh.b", "b/c"]])
    func aNameAboveAHiddenDirectoryEndsTheSearchForItsAttributes(names: [String]) throws {
        var layers = [TarArchive](repeating: TarArchive(), count: 4)
        layers[0].add("b/c", .directory, pax: [("uid", "7")])
        for (number, name) in names.enumerated() { layers[number + 1].add(name) }
        layers[3].add("b/c/file")
        #expect(try MergedTree(archives: layers.map(\.whole)).attributes("b/c")?.uid == 0)
    }

    /// `MergedTree` makes the comparison.
    @Test func randomStacksShowTheMergedTree() throws {
        var compared = 0
        for seed in UInt64(1)...400 {
            var random = SplitMix64(seed: seed)
            let archives = (0..<4).map { _ in
                var archive = TarArchive()
                for _ in 0..<5 {
                    let parts = (0..<Int.random(in: 1...3, using: &random)).map { _ in
                        ["a", "b", "c"][Int.random(in: 0..<3, using: &random)]
                    }
                    let (path, parent) = (parts.joined(separator: "/"), parts.dropLast().map { $0 + "/" }.joined())
                    let owner = [("uid", "\(Int.random(in: 1...99, using: &random))")]
                    switch Int.random(in: 0..<8, using: &random) {
                    case 0, 1, 2: archive.add(path, .directory, pax: owner)
                    case 3: archive.add(path, .file, [1], pax: owner)
                    case 4, 5: archive.add(parent + ".wh." + parts[parts.count - 1])
                    case 6: archive.add(path + "/.wh..wh..opq")
                    default: archive.add(path + "/file", .file, [1, 2])
                    }
                }
                return archive.whole
            }
            // Some lead through a file of their own layer.
            do { _ = try MergedTree(archives: archives) } catch let error as LayerError where error.code == .conflict {
                continue
            }
            compared += 1
        }
        #expect(compared > 150)
    }
}

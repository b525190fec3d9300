import ImageFormat
import TestSupport
import Testing

/// Rules of containerd's overlay snapshotter, each tried with containerd 1.6 as well.
@Suite("Layers amount to the tree that containerd shows")
struct LayerTreeTests {
    private func layer(_ fill: (inout TarArchive) -> Void) -> TarArchive {
        var archive = TarArchive()
        fill(&archive)
        return archive
    }

    /// The reason why the layers are no image.
    private func refusal(_ layers: TarArchive...) -> LayerError.Code? {
        do {
            _ = try MergedTree(archives: layers.map(\.whole))
            return nil
        } catch { return (error as? LayerError)?.code }
    }

    // MARK: - Whiteouts

    @Test func aWhiteoutHidesWhatEarlierLayersHave() throws {
        let long = String(repeating: "n", count: 255)
        let lower = layer {
            for name in ["file", "directory/inner", "stays", "again"] { $0.add(name, .file, [1]) }
            $0.add(long, pax: [("path", long)])
        }
        let upper = layer {
            for name in [".wh.file", ".wh.directory", ".wh.absent", "directory/.wh.too", ".wh..wh.other", ".wh."] {
                $0.add(name)
            }
            $0.add("again", .file, [1, 2])
            $0.add(".wh.again")
            $0.add("x", pax: [("path", ".wh." + long)])
        }
        let tree = try MergedTree(lower, upper)
        #expect(tree.paths == ["again", "directory", "stays"])
        #expect(tree.body("again") == "file of 2", "a whiteout does not hide names of its own layer")
    }

    @Test func aDeviceWithNumberZeroIsAWhiteout() throws {
        let lower = layer {
            $0.add("a")
            $0.add("b")
        }
        let upper = layer {
            $0.add("a", .characterDevice)
            $0.add("b", .blockDevice)
            $0.add("c", .characterDevice)
        }
        let tree = try MergedTree(lower, upper)
        #expect(tree.paths == ["b"])
        #expect(tree.body("b") == "block device 0:0")
    }

    @Test func anOpaqueDirectoryHidesEarlierNamesWhereverTheMarkerStands() throws {
        let lower = layer {
            $0.add("d/", .directory, mode: 0o711)
            $0.add("d/old")
            $0.add("d/sub/", .directory, mode: 0o700, owner: (7, 7), mtime: 5)
            $0.add("d/sub/deep/", .directory, mode: 0o750)
            $0.add("d/sub/deep/old")
            $0.add("d/listed/old")
        }
        let upper = layer {
            $0.add("d/first")
            $0.add("d/listed/", .directory, mode: 0o777)
            $0.add("d/.wh..wh..opq")
            $0.add("d/.wh..wh..opq")
            $0.add("d/sub/deep/last")
        }
        let tree = try MergedTree(lower, upper)
        #expect(tree.paths == ["d", "d/first", "d/listed", "d/sub", "d/sub/deep", "d/sub/deep/last"])
        #expect(tree.attributes("d")?.permissions == 0o711)
        #expect(tree.attributes("d/sub") == .init(permissions: 0o700, uid: 7, gid: 7, seconds: 5))
        #expect(tree.attributes("d/sub/deep")?.permissions == 0o750)
    }

    @Test func aRemovedDirectoryLeavesNothingToALaterOne() throws {
        let lower = layer {
            $0.add("d/", .directory, mode: 0o700)
            $0.add("d/old")
        }
        let tree = try MergedTree(lower, layer { $0.add(".wh.d") }, layer { $0.add("d/new") })
        #expect(tree.paths == ["d", "d/new"])
        #expect(tree.attributes("d") == .init(permissions: 0o755))
    }

    // MARK: - Types

    private static let kinds: [(TarArchive.Kind, String)] = [
        (.file, "file of 3"), (.directory, "directory"), (.symlink, "link to target"), (.fifo, "fifo"),
        (.characterDevice, "character device 259:70000"), (.blockDevice, "block device 259:70000"),
    ]

    @Test func anyTypeReplacesAnyOther() throws {
        func layer(_ mode: Int, _ kind: (Int, Int) -> Int) -> TarArchive {
            self.layer { archive in
                for (a, b) in Self.kinds.indices.flatMap({ a in Self.kinds.indices.map { (a, $0) } }) {
                    let type = Self.kinds[kind(a, b)].0
                    archive.add(
                        "\(a)\(b)", type, type == .file ? [1, 2, 3] : [], link: type == .symlink ? "target" : "",
                        mode: mode, device: (259, 70_000))
                    if type == .directory { archive.add("\(a)\(b)/\(mode)") }
                }
            }
        }
        let tree = try MergedTree(layer(0o600) { a, _ in a }, layer(0o700) { _, b in b })
        for (a, first) in Self.kinds.enumerated() {
            for (b, last) in Self.kinds.enumerated() {
                #expect(tree.body("\(a)\(b)") == last.1, "\(last.0) in place of \(first.0)")
                #expect(tree.attributes("\(a)\(b)")?.permissions == (last.0 == .symlink ? 0o777 : 0o700))
                let inner = tree.paths.filter { $0.hasPrefix("\(a)\(b)/") }.count
                #expect(inner == (last.0 != .directory ? 0 : first.0 == .directory ? 2 : 1))
            }
        }
    }

    @Test(arguments: [TarArchive.Kind.contiguous, .oldSparse])
    func typesThatContainerdDoesNotKnowAreRefused(kind: TarArchive.Kind) {
        #expect(refusal(layer { $0.add("a", kind) }) == .unsupported)
    }

    @Test func linksNeedATargetThatLinuxTakes() {
        #expect(refusal(layer { $0.add("a", .symlink) }) == .unsupported)
        let target = String(repeating: "t", count: 4096)
        #expect(refusal(layer { $0.add("a", .symlink, pax: [("linkpath", target)]) }) == .unsupported)
        #expect(refusal(layer { $0.add("a", .symlink, pax: [("linkpath", String(target.dropLast()))]) }) == nil)
    }

    // MARK: - Parents

    @Test func symbolicLinksOfTheSameLayerAreFollowed() throws {
        let tree = try MergedTree(
            layer {
                $0.add("usr/lib/", .directory)
                $0.add("lib", .symlink, link: "usr/lib")
                $0.add("out", .symlink, link: "/../../usr")
                $0.add("lib/a")
                $0.add("out/lib/b")
                $0.add("lib/./c")
            })
        #expect(tree.paths == ["lib", "out", "usr", "usr/lib", "usr/lib/a", "usr/lib/b", "usr/lib/c"])
        #expect(
            refusal(
                layer {
                    $0.add("l", .symlink, link: "l"); $0.add("l/a")
                }) == .conflict)
        #expect(
            refusal(
                layer {
                    $0.add("f"); $0.add("f/a")
                }) == .conflict)
    }

    @Test func aDirectoryTakesThePlaceOfALinkOfAnEarlierLayer() throws {
        let lower = layer {
            $0.add("usr/lib/", .directory, mode: 0o750, owner: (3, 4), mtime: 9)
            $0.add("usr/lib/old")
            $0.add("direct", .symlink, link: "usr/lib")
            $0.add("long", .symlink, link: "up/lib")
            $0.add("up", .symlink, link: "./x/../usr")
            $0.add("x/", .directory)
            $0.add("dangling", .symlink, link: "nowhere")
        }
        let upper = layer { for name in ["direct", "long", "dangling"] { $0.add(name + "/new") } }
        let tree = try MergedTree(lower, upper)
        #expect(tree.paths.filter { $0.hasSuffix("new") } == ["dangling/new", "direct/new", "long/new"])
        #expect(tree.attributes("direct") == .init(permissions: 0o750, uid: 3, gid: 4, seconds: 9))
        #expect(tree.attributes("long") == tree.attributes("direct"))
        #expect(tree.attributes("dangling") == .init(permissions: 0o755))
    }

    @Test func aLinkThatWasReplacedIsNotFollowedAnyMore() throws {
        let tree = try MergedTree(
            layer {
                $0.add("d/", .directory)
                $0.add("l", .symlink, link: "d")
                $0.add("l/a")
                $0.add("l", .directory)
                $0.add("l/b")
            })
        #expect(tree.paths == ["d", "d/a", "l", "l/b"])
    }

    @Test func directoriesThatNoLayerListsAreThere() throws {
        let lower = layer { $0.add("a/", .directory, mode: 0o700, owner: (5, 6), mtime: 7, xattrs: [("user.a", [1])]) }
        let tree = try MergedTree(lower, layer { $0.add("a/b/c") })
        #expect(tree.attributes("a") == .init(permissions: 0o700, uid: 5, gid: 6, seconds: 7, xattrs: [.a]))
        #expect(tree.attributes("a/b") == .init(permissions: 0o755))
    }

    @Test func pathsStayInTheTree() throws {
        let tree = try MergedTree(
            layer {
                $0.add("./", .directory, mode: 0o700)
                $0.add("/", .directory, mode: 0o700)
                $0.add("../../up")
                $0.add("./a//./b/../c")
                $0.add("/root")
                $0.add("a/..")
            })
        #expect(tree.paths == ["a", "a/c", "root", "up"])
        #expect(tree.attributes("")?.permissions == 0o755, "containerd makes the root itself")
    }

    // MARK: - Repetition

    @Test func theLastEntryWithANameCounts() throws {
        let tree = try MergedTree(
            layer {
                $0.add("f", .file, [1])
                $0.add("f", .file, [1, 2], mode: 0o600)
                $0.add("d", .directory, mode: 0o700, xattrs: [("user.a", [9]), ("user.b", [2])])
                $0.add("d/inner")
                $0.add("d/", .directory, mode: 0o711, xattrs: [("user.a", [1])])
            })
        #expect(tree.body("f") == "file of 2")
        #expect(tree.attributes("f")?.permissions == 0o600)
        #expect(tree.paths == ["d", "d/inner", "f"])
        #expect(tree.attributes("d")?.permissions == 0o711)
        #expect(tree.attributes("d")?.xattrs.sorted { $0.name.last ?? 0 < $1.name.last ?? 0 } == [.a, .b])
    }

    @Test func hardLinksShareAFileAndItsLastAttributes() throws {
        let capability = ("security.capability", [UInt8](repeating: 1, count: 20))
        let lower = layer {
            $0.add("a", .file, [1, 2, 3], xattrs: [capability, ("user.a", [1])])
            $0.add("b", .hardLink, link: "a", mode: 0o600, owner: (1, 2), mtime: 3)
            $0.add("s", .symlink, link: "a")
            $0.add("t", .hardLink, link: "/s")
        }
        let tree = try MergedTree(lower)
        #expect(tree.inodes["a"] == tree.inodes["b"] && tree.inodes["s"] == tree.inodes["t"])
        #expect(tree.body("t") == "link to a")
        // A change of the owner removes capabilities (capabilities(7)).
        #expect(tree.attributes("a") == .init(permissions: 0o600, uid: 1, gid: 2, seconds: 3, xattrs: [.a]))
        let later = try MergedTree(lower, layer { $0.add("a", .file, [1]) })
        #expect(later.body("a") == "file of 1" && later.body("b") == "file of 3")
    }

    @Test func aHardLinkToAnotherLayerIsRefused() {
        let lower = layer { $0.add("a") }
        #expect(refusal(lower, layer { $0.add("b", .hardLink, link: "a") }) == .conflict)
        #expect(refusal(layer { $0.add("b", .hardLink, link: "a") }) == .conflict)
        #expect(
            refusal(
                layer {
                    $0.add("d", .directory); $0.add("b", .hardLink, link: "d")
                }) == .conflict)
    }
}

extension FileTree.Xattr {
    fileprivate static let a = FileTree.Xattr(name: Array("user.a".utf8), value: [1])
    fileprivate static let b = FileTree.Xattr(name: Array("user.b".utf8), value: [2])
}

import ImageFormat
import TestSupport
import Testing

@Suite("Attributes are what Linux leaves after containerd has unpacked an entry")
struct UnpackedAttributesTests {
    private let access: String = AccessListValue.accessName
    private let inherited: String = AccessListValue.defaultName
    private let open: [UInt8] = AccessListValue.extended(mode: 0o777)

    private func xattrs(_ tree: MergedTree, _ path: String) throws -> [String: [UInt8]] {
        let found: [FileTree.Xattr] = try #require(tree.attributes(path)).xattrs
        return Dictionary(uniqueKeysWithValues: found.map { (String(decoding: $0.name, as: UTF8.self), $0.value) })
    }

    @Test func eachTypeKeepsOnlyTheAttributesThatLinuxAllowsIt() throws {
        let all: [(String, [UInt8])] = [("user.a", [1]), ("security.a", [2]), (access, open), (inherited, open)]
        var layer: TarArchive = TarArchive()
        layer.add("directory", .directory, xattrs: all)
        layer.add("file", xattrs: all)
        layer.add("link", .symlink, link: "file", xattrs: all)
        layer.add("second", .hardLink, link: "link", xattrs: all)
        layer.add("pipe", .fifo, xattrs: all)
        layer.add("device", .characterDevice, device: (1, 3), xattrs: all)
        let tree: MergedTree = try MergedTree(layer)
        #expect(try xattrs(tree, "directory").keys.sorted() == ["security.a", access, inherited, "user.a"])
        #expect(try xattrs(tree, "file").keys.sorted() == ["security.a", access, "user.a"])
        #expect(try xattrs(tree, "link").keys.sorted() == ["security.a"])
        #expect(try xattrs(tree, "pipe").keys.sorted() == ["security.a", access])
        #expect(try xattrs(tree, "device").keys.sorted() == ["security.a", access])
    }

    @Test func theModeLimitsTheAccessList() throws {
        var layer: TarArchive = TarArchive()
        layer.add("narrow", mode: 0o4640, xattrs: [(access, open)])
        layer.add("first", mode: 0o777, xattrs: [(access, open)])
        layer.add("second", .hardLink, link: "first", mode: 0o600)
        layer.add("minimal", xattrs: [(access, AccessListValue.minimal(mode: 0o777))])
        layer.add("future", xattrs: [(access, [3] + open.dropFirst())])
        layer.add("malformed", xattrs: [(access, open + [0])])
        let tree: MergedTree = try MergedTree(layer)
        #expect(try xattrs(tree, "narrow") == [access: AccessListValue.extended(mode: 0o640)])
        #expect(tree.attributes("narrow")?.permissions == 0o4640)
        #expect(try xattrs(tree, "first") == [access: AccessListValue.extended(mode: 0o600)])
        #expect(try xattrs(tree, "minimal").isEmpty && xattrs(tree, "future").isEmpty)
        #expect(try xattrs(tree, "malformed") == [access: open + [0]])
    }

    @Test func newInodesInheritTheDefaultList() throws {
        var lower: TarArchive = TarArchive()
        lower.add("d/before")
        lower.add("d/old", .directory, mode: 0o710)
        lower.add("d", .directory, xattrs: [(inherited, open)])
        lower.add("d/after", mode: 0o640)
        lower.add("d/link", .symlink, link: "after")
        lower.add("d/removed", xattrs: [(access, [])])
        lower.add("d/plain", .directory, xattrs: [(inherited, [2, 0, 0, 0])])
        lower.add("d/plain/file")
        lower.add("m", .directory, xattrs: [(inherited, AccessListValue.minimal(mode: 0o700))])
        lower.add("m/file")
        var upper: TarArchive = TarArchive()
        upper.add("d/old/unlisted/file", mode: 0o600)
        var last: TarArchive = TarArchive()
        last.add("d", .directory)
        last.add("d/late")
        let tree: MergedTree = try MergedTree(lower, upper, last)
        for path in ["d/before", "d/link", "d/removed", "d/plain/file", "m/file", "d", "d/late"] {
            #expect(try xattrs(tree, path).isEmpty, "\(path)")
        }
        #expect(try xattrs(tree, "d/after") == [access: AccessListValue.extended(mode: 0o640)])
        #expect(try xattrs(tree, "d/old") == [access: AccessListValue.extended(mode: 0o710), inherited: open])
        #expect(try xattrs(tree, "d/old/unlisted") == [access: AccessListValue.extended(mode: 0o755), inherited: open])
        #expect(try xattrs(tree, "d/old/unlisted/file") == [access: AccessListValue.extended(mode: 0o600)])
    }

    @Test func inheritedListsCountTowardsTheMemoryLimit() throws {
        var layer: TarArchive = TarArchive()
        let long: [UInt8] = open + repeatElement([8, 0, 7, 0, 1, 0, 0, 0] as [UInt8], count: 1000).joined()
        layer.add("d", .directory, xattrs: [(inherited, long)])
        for number in 0..<200 { layer.add("d/\(number)") }
        let entries: [LayerEntry] = try SplitLayer(layer.whole).entries
        var tree: LayerTree = LayerTree(maxSize: 1 << 20)
        tree.begin(device: 0)
        let error = #expect(throws: LayerError.self) { for entry in entries { try tree.apply(entry) } }
        #expect(error?.code == .limitExceeded)
    }

    @Test func theHighestIDLeavesTheOwnerAsItIs() throws {
        var layer: TarArchive = TarArchive()
        layer.add("g", .directory, mode: 0o2775, owner: (7, 50))
        layer.add("g/new", pax: [("uid", "-1"), ("gid", "4294967295")])
        layer.add("first", owner: (5, 6))
        layer.add("second", .hardLink, link: "first", pax: [("uid", "-1"), ("gid", "-2")])
        let tree: MergedTree = try MergedTree(layer)
        #expect(tree.attributes("g/new").map { [$0.uid, $0.gid] } == [0, 50])
        #expect(tree.attributes("first").map { [$0.uid, $0.gid] } == [5, 4_294_967_294])
    }
}

import Testing

@testable import ImageFormat

@Suite("A tree is read from its bootstrap without a mount")
struct BootstrapTreeTests {
    private static func bootstrap(_ maker: TreeMaker, devices: [UInt64] = []) throws -> BootstrapTree {
        let image = try BootstrapWriter.write(maker.tree, devices: devices.map { .init(size: $0) })
        return try BootstrapTree(image, devices: devices)
    }

    @Test func everythingThatTheWriterStoresComesBack() throws {
        var maker = TreeMaker()
        let xattrs = [FileTree.Xattr("security.capability", [1, 2]), .init("user.empty", []), .init("user.one", [3])]
        let attributes = FileTree.Attributes(
            permissions: 0o4751, uid: 4_000_000_000, gid: 7, seconds: 1_000_000_007, nanoseconds: 123_456_789,
            xattrs: xattrs)
        // A hole lies between two pieces, and the last block is not full.
        let extents = [
            FileTree.Extent(fileBlock: 0, device: 2, block: 5, count: 2),
            .init(fileBlock: 6, device: 1, block: 0, count: 2),
        ]
        let file = maker.add("file", .file(size: 32_000, extents), attributes)
        maker.link(Array("again".utf8), to: file, in: maker.directory("sub"))
        let device = FileTree.DeviceNumber(major: 4095, minor: 1_048_575)
        maker.add("node", .blockDevice(device))
        for number in 0..<500 { maker.add("many-\(number)", .fifo) }
        let tree = try Self.bootstrap(maker, devices: [1 << 20, 1 << 20])

        let entries = try tree.entries(of: tree.root)
        #expect(entries.count == 503)
        let found = try #require(entries.first { $0.name == Array("file".utf8) })
        let node = try tree.node(found.node)
        #expect((node.type, node.permissions, node.links, node.size) == (.regular, 0o4751, 2, 32_000))
        #expect((node.uid, node.gid, node.seconds, node.nanoseconds) == (4_000_000_000, 7, 1_000_000_007, 123_456_789))
        #expect(Set(try tree.attributes(of: found.node).map(\.name)) == Set(xattrs.map(\.name)))
        #expect(try tree.attributes(of: found.node).first { $0.name == xattrs[0].name }?.value == [1, 2])
        #expect(
            try tree.pieces(of: found.node) == [
                FilePiece(offset: 0, count: 8192, device: 2, deviceOffset: 5 * 4096),
                FilePiece(offset: 6 * 4096, count: 32_000 - 6 * 4096, device: 1, deviceOffset: 0),
            ])
        #expect(try tree.find(Array("sub/again".utf8)) == .node(found.node, name: Array("again".utf8)))
        let special = try #require(entries.first { $0.name == Array("node".utf8) })
        #expect(try tree.node(special.node).device == device)
    }

    @Test func namesAreFoundAndListedFromAnyPlaceOn() throws {
        var maker = TreeMaker()
        let big = maker.directory("big")
        for number in 0..<1000 { maker.add("name-\(number)", in: big, .fifo) }
        _ = maker.directory("empty")
        let tree = try Self.bootstrap(maker)
        let directory = try #require(try tree.child(Array("big".utf8), of: tree.root))
        let entries = try tree.entries(of: directory)
        #expect(entries.count == 1000)
        for entry in entries { #expect(try tree.child(entry.name, of: directory) == entry.node) }
        for name in ["name", "name-", "name-1000", "a", "z", ""] {
            #expect(try tree.child(Array(name.utf8), of: directory) == nil)
        }
        #expect(try tree.child(Array("..".utf8), of: directory) == tree.root)
        let empty = try #require(try tree.child(Array("empty".utf8), of: tree.root))
        #expect(try tree.child(Array("x".utf8), of: empty) == nil)
        // Seven at a time, each time from where the last list ended.
        var (found, position): ([BootstrapTree.Entry], UInt64) = ([], 0)
        while true {
            var count = 0
            try tree.list(directory, from: position) { entry, next in
                found.append(entry)
                position = next
                count += 1
                return count < 7
            }
            if count == 0 { break }
        }
        #expect(found.map(\.node).filter { ![directory, tree.root].contains($0) } == entries.map(\.node))
        #expect(found.count == 1002)
        try tree.list(directory, from: .max) { _, _ in
            Issue.record("a name after the last one")
            return false
        }
    }

    @Test func aPartOfAFileHasItsOwnPieces() throws {
        var maker = TreeMaker()
        maker.add(
            "file",
            .file(
                size: 40_000,
                [
                    .init(fileBlock: 0, device: 1, block: 5, count: 2),
                    .init(fileBlock: 6, device: 1, block: 0, count: 4),
                ]))
        let tree = try Self.bootstrap(maker, devices: [1 << 20])
        let file = try #require(try tree.child(Array("file".utf8), of: tree.root))
        #expect(
            try tree.pieces(of: file, in: 5000..<25_000) == [
                FilePiece(offset: 5000, count: 3192, device: 1, deviceOffset: 5 * 4096 + 5000),
                FilePiece(offset: 24_576, count: 424, device: 1, deviceOffset: 0),
            ])
        #expect(try tree.pieces(of: file, in: 8192..<24_576).isEmpty)
        #expect(try tree.pieces(of: file, in: 40_000..<50_000).isEmpty)
        #expect(try tree.pieces(of: file, in: 0..<40_000) == tree.pieces(of: file))
    }

    @Test func linksLeadNowhereButIntoTheTree() throws {
        var maker = TreeMaker()
        let sub = maker.directory("sub")
        let file = maker.add("file", in: sub, .file(size: 0, []))
        maker.add("up", in: sub, .symlink(Array("../../../sub/./file".utf8)))
        maker.add("absolute", .symlink(Array("/sub/up".utf8)))
        maker.add("circle", .symlink(Array("sub/../circle".utf8)))
        maker.add("outside", .symlink(Array("/etc/passwd".utf8)))
        let tree = try Self.bootstrap(maker)
        let expected = try tree.find(Array("sub/file".utf8))
        guard case .node(let number, _) = expected else {
            Issue.record("file \(file) was not found")
            return
        }
        #expect(try tree.node(number).type == .regular)
        for path in ["/sub/file", "sub//up", "absolute", "../..//absolute"] {
            #expect(try tree.find(Array(path.utf8)) == expected, "\(path)")
        }
        #expect(try tree.find([]) == .node(tree.root, name: []))
        #expect(try tree.find(Array("circle".utf8)) == .tooManyLinks)
        for path in ["outside", "sub/file/x", "none", "SUB"] {
            #expect(try tree.find(Array(path.utf8)) == .missing, "\(path)")
        }
    }

    @Test func imagesOfOtherBuildersAreReadToo() throws {
        let fixture = try Fixture(Fixture.various)
        let tree = try BootstrapTree(fixture.bootstrap, devices: fixture.devices)
        for (number, size) in [0, 1, 4095, 4096, 4097, (1 << 20) - 1, 1 << 20, (1 << 20) + 1].enumerated() {
            guard case .node(let node, _) = try tree.find(Array("a/size\(number)".utf8)) else {
                Issue.record("size\(number) is missing")
                continue
            }
            #expect(try tree.node(node).size == UInt64(size))
            #expect(try tree.pieces(of: node).reduce(0) { $0 + $1.count } == UInt64(size))
            if number == 1 {
                #expect(
                    try tree.attributes(of: node).map { String(decoding: $0.name, as: UTF8.self) }.sorted()
                        == ["user.a", "user.m", "user.z"])
            }
        }
        #expect(throws: ErofsError.self) { try BootstrapTree(fixture.bootstrap, devices: [4096]) }
    }
}

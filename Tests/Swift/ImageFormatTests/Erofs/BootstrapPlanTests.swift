import TestSupport
import Testing

@testable import ImageFormat

@Suite("Inode numbers and chunk tables")
struct BootstrapPlanTests {
    /// A file with data in its second block and its last one.
    private func sparse(blocks: UInt32) -> FileTree.Body {
        .file(
            size: UInt64(blocks) * 4096,
            [
                .init(fileBlock: 1, device: 1, block: 0, count: 1),
                .init(fileBlock: blocks - 1, device: 1, block: 1, count: 1),
            ])
    }

    @Test(arguments: [0, 3, 280, 1000]) func theRootHasARealInodeNumber(names: Int) throws {
        var maker: TreeMaker = TreeMaker()
        for number in 0..<names { _ = maker.directory("\(number)") }
        let tree: BootstrapTree = try BootstrapTree(try BootstrapWriter.write(maker.tree, devices: []), devices: [])
        #expect(tree.root >= 2)
        #expect(try tree.child(Array("..".utf8), of: tree.root) == tree.root)
    }

    @Test func aLargeSparseFileHasItsDataInPlace() throws {
        var maker: TreeMaker = TreeMaker()
        maker.add("lastlog", sparse(blocks: 300_000))
        let bootstrap: [UInt8] = try BootstrapWriter.write(maker.tree, devices: [.init(size: 8192)])
        let tree: BootstrapTree = try BootstrapTree(bootstrap, devices: [8192])
        let pieces: [FilePiece] = try tree.pieces(
            of: try #require(try tree.child(Array("lastlog".utf8), of: tree.root)))
        #expect(
            pieces.map { [$0.offset, $0.count, $0.deviceOffset] } == [[4096, 4096, 0], [299_999 * 4096, 4096, 4096]])
    }

    @Test func largeSparseFilesShareOneLimit() throws {
        var maker: TreeMaker = TreeMaker()
        for name in ["a", "b"] { maker.add(name, sparse(blocks: 1 << 24)) }
        maker.add("small", sparse(blocks: 65_536))
        try BootstrapWriter.check(maker.tree)
        maker.add("straw", sparse(blocks: 65_537))
        let error = #expect(throws: ErofsError.self) { try BootstrapWriter.check(maker.tree) }
        #expect(error?.code == .limitExceeded && error?.place.hasPrefix("/straw") == true)
    }
}

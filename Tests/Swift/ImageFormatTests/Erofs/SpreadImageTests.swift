import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import ImageFormat

/// `BootstrapWriterTests` mounts each of its trees in both forms too.
@Suite("Spread images")
struct SpreadImageTests {
    private func spread(_ bootstrap: [UInt8], _ form: SpreadImage.Form) throws -> [UInt8] {
        try bootstrap.withUnsafeBytes { bytes in
            try BootstrapValidator.validate(bytes, devices: [])
            return try SpreadImage.write(bytes, form: form, uuid: [UInt8](repeating: 1, count: 16))
        }
    }

    @Test(
        "mkfs.erofs's compact inodes, shared attributes and data in the bootstrap keep their meaning",
        .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"),
        arguments: SpreadImage.Form.allCases, [[], ["--chunksize=4096"]])
    func ofAnotherWriter(form: SpreadImage.Form, options: [String]) throws {
        let scratch = try ScratchDirectory("spread")
        let (tree, image) = (try scratch.makeDirectory("tree"), scratch.appending("image"))
        let script = """
            import os, sys
            os.chdir(sys.argv[1])
            for number in range(300):
                os.makedirs(f"d{number % 3}", exist_ok=True)
                name = f"d{number % 3}/{'n' * 60}{number}"
                open(name, "wb").write(os.urandom(number * 97))
                os.setxattr(name, "user.shared", b"value"), os.setxattr(name, "user.own", b"%d" % number)
            os.symlink("t" * 4090, "link")
            """
        try Command.run("python3", "-c", script, tree)
        try Command("mkfs.erofs", options + ["-T1", image, tree]).require()
        let bootstrap = try File(path: image, flags: O_RDONLY).contents(limit: Limits.maxBootstrapSize)
        try bootstrap.withUnsafeBytes { _ = try BootstrapValidator.validate($0, devices: []) }
        let root = try scratch.makeDirectory("mount")
        try MountedTree.mount(image, [], form, at: root)
        defer { try? Mount.unmount(root, lazily: true) }
        try Command.run("diff", "-r", "--no-dereference", tree, root)
        let name = "/d2/" + String(repeating: "n", count: 60) + "299"
        #expect(
            try ExtendedAttributes.all(BytePath(root + name)).map(\.value) == [Array("299".utf8), Array("value".utf8)])
    }

    @Test("an inode whose attributes and chunk table exceed a window gets several")
    func largeInodes() throws {
        var maker = TreeMaker()
        var attributes = FileTree.Attributes.plain
        attributes.xattrs = (0..<3).map { .init("user.\($0)", [UInt8](repeating: UInt8($0), count: 60_000)) }
        let extents = (0..<UInt32(20)).map { FileTree.Extent(fileBlock: $0 * 1001, device: 1, block: $0, count: 1) }
        maker.add("sparse", .file(size: 20_020 << 12, extents), attributes)
        maker.add("zlast", .file(size: 1, [extents[0]]), attributes)
        let bootstrap = try BootstrapWriter.write(maker.tree, devices: [.init(size: 20 << 12)])
        let mounted = try MountedTree(maker.tree, bootstrap: bootstrap, devices: [20])
        try mounted.checkWithTool()
        if KernelRequirement.shouldRun { try mounted.compareWithKernel() }
    }

    @Test("the windows take a few bytes for each inode", arguments: SpreadImage.Form.allCases)
    func size(form: SpreadImage.Form) throws {
        var maker = TreeMaker()
        for number in 0..<20_000 { maker.add("\(number)", .fifo) }
        let bootstrap = try BootstrapWriter.write(maker.tree, devices: [])
        #expect(try spread(bootstrap, form).count <= bootstrap.count + 8 * 20_000 + 96 << 10)
    }

    @Test("a bootstrap in which new inode numbers would change other metadata is refused")
    func overlap() throws {
        var maker = TreeMaker()
        maker.add("link", .symlink([UInt8](repeating: 0x61, count: 4090)))
        for number in 0..<300 { maker.add("name of a pipe \(number)", .fifo) }
        var bootstrap = try BootstrapWriter.write(maker.tree, devices: [])
        let (root, link) = try bootstrap.withUnsafeBytes { bytes in
            let reader = TreeReader(bytes: ImageBytes(bytes), superblock: try Superblock(image: bytes))
            let root = try reader.inode(UInt64(reader.superblock.rootNid))
            let entry = try #require(try reader.entries(of: root).first { $0.name == Array("link".utf8) })
            return (root, try reader.inode(entry.nid))
        }
        // The link's target becomes the first byte of the root's entries, which is a part of an inode number.
        bootstrap.withUnsafeMutableBytes { bytes in
            bytes.storeBytes(of: UInt64(1).littleEndian, toByteOffset: Int(link.offset) + 8, as: UInt64.self)
            bytes.storeBytes(of: root.union.littleEndian, toByteOffset: Int(link.offset) + 16, as: UInt32.self)
        }
        let error = #expect(throws: ErofsError.self) { try spread(bootstrap, .nested) }
        #expect(error?.message.hasSuffix("belongs to other metadata too") == true, "\(String(describing: error))")
    }
}

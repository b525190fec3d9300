import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import ImageFormat

/// `BootstrapWriterTests` mounts each of its trees in both forms too.
@Suite("Spread images")
struct SpreadImageTests {
    private func spread(
        _ bootstrap: [UInt8], _ form: SpreadImage.Form?, after start: InodeNumbers.Position = .lowest
    ) throws -> SpreadImage.Contents {
        try bootstrap.withUnsafeBytes { bytes in
            try BootstrapValidator.validate(bytes, devices: [])
            return try SpreadImage.write(bytes, form: form, after: start, uuid: [UInt8](repeating: 1, count: 16))
        }
    }

    /// The position after layers that have used `block` blocks.
    private func position(_ block: Int) throws -> InodeNumbers.Position {
        var out = ByteWriter()
        for value in [block, 0, block, 0] { out.integer(UInt32(value)) }
        return try #require(InodeNumbers.Span(bytes: out.bytes)).end
    }

    /// A bootstrap of empty files, each with two names.
    private func linkedFiles(_ count: Int) throws -> [UInt8] {
        let entries = (0..<2 * count).map { FileTree.Entry(name: Array("\(100_000 + $0)".utf8), inode: 1 + $0 % count) }
        let root = FileTree.Node(.plain, .directory(FileTree.Directory(entries)))
        let files = repeatElement(FileTree.Node(.plain, .file(size: 0, [])), count: count)
        return try BootstrapWriter.write(FileTree(inodes: [root] + files), devices: [])
    }

    @Test(
        "layers of one shape differ in the low 32 bits, and their linked files in the low 16, also past 2^31",
        arguments: [InodeNumbers.reservedBlocks, InodeNumbers.period - 100_000])
    func lowBits(firstBlock: Int) throws {
        let bootstrap = try linkedFiles(2000)
        let tree = try BootstrapTree(bootstrap, devices: [])
        let inodes = Set(try tree.entries(of: tree.root).map(\.node))
        var start = try position(firstBlock)
        var all: [UInt64] = []
        for _ in 0..<8 {
            let numbers = try spread(bootstrap, nil, after: start).numbers
            let own = inodes.map { numbers[$0] }.sorted()
            #expect(zip(own, own.dropFirst()).allSatisfy { $1 - $0 > 2048 })
            all += own
            start = try #require(InodeNumbers.Span(bytes: numbers.span.bytes)).end
        }
        #expect(all.count == 16_000 && Set(all.map { $0 & 0xFFFF }).count == 16_000)
    }

    @Test(
        "a layer at the end of the 32 bits is mounted, and differs from the next in its low bits",
        .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), arguments: SpreadImage.Form.allCases)
    func endOfThePeriod(form: SpreadImage.Form) throws {
        let scratch = try ScratchDirectory("spread")
        let bootstrap = try linkedFiles(300)
        var start = try position(InodeNumbers.period - 7000)
        var all: Set<UInt64> = []
        for layer in 0..<3 {
            let (image, root) = (scratch.appending("image-\(layer)"), try scratch.makeDirectory("mount-\(layer)"))
            try File(path: image, flags: O_WRONLY | O_CREAT).writeAll(bootstrap, at: 0)
            try MountedTree.mount(image, [], form, after: start, at: root)
            defer { try? Mount.unmount(root, lazily: true) }
            all.formUnion(try Directory.names(root).map { try FileIdentity(path: "\(root)/\($0)").inode })
            start = try spread(bootstrap, form, after: start).numbers.span.end
        }
        #expect(Set(all.map { $0 & 0x7FFF_FFFF }).count == 900)
        let allowed: Range<UInt64> = 0x4000_0000..<(form == .metabox ? UInt64.max : 0x1_0000_0000)
        #expect(all.allSatisfy { allowed.contains($0) })
    }

    @Test("a span that is cut short or out of range is not read")
    func damagedSpan() throws {
        let bytes = try spread(try linkedFiles(3), nil).numbers.span.bytes
        #expect(bytes.indices.allSatisfy { InodeNumbers.Span(bytes: Array(bytes[..<$0])) == nil })
        for value: UInt8 in [0, 0xFF] {
            #expect(InodeNumbers.Span(bytes: [value, value, value, value] + bytes[4...]) == nil)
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
        let written = try spread(bootstrap, form, after: position(1 << 23)).parts.reduce(0) { $0 + $1.bytes.count }
        #expect(written <= bootstrap.count + 8 * 20_000 + 96 << 10)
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

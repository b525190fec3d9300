import ChunkCore
import TestSupport
import Testing

@testable import ImageFormat

@Suite("The writer's bootstraps are what the tree says, to the validator, to fsck.erofs and to the kernel")
struct BootstrapWriterTests {
    private func write(_ tree: FileTree, _ devices: [Int] = []) throws -> [UInt8] {
        try BootstrapWriter.write(
            tree, devices: devices.map { .init(size: UInt64($0 * Limits.blockSize), tag: "device") })
    }

    /// Writes a tree and lets everyone look at it. `devices`: their sizes in blocks.
    @discardableResult
    private func check(_ maker: TreeMaker, devices: [Int] = []) throws -> BootstrapSummary {
        let tree = maker.tree
        let bootstrap = try write(tree, devices)
        let summary = try bootstrap.withUnsafeBytes {
            try BootstrapValidator.validate($0, devices: devices.map { UInt64($0 * Limits.blockSize) })
        }
        #expect(try write(maker.tree, devices) == bootstrap, "the same tree gives the same bytes")
        let mounted = try MountedTree(tree, bootstrap: bootstrap, devices: devices)
        try mounted.checkWithTool()
        if KernelRequirement.shouldRun { try mounted.compareWithKernel() }
        return summary
    }

    private func refusal(_ maker: TreeMaker) -> ErofsError.Code? {
        do {
            _ = try write(maker.tree)
            return nil
        } catch { return (error as? ErofsError)?.code }
    }

    @Test func anEmptyTree() throws {
        let summary = try check(TreeMaker(.init(permissions: 0o1777, uid: 1, gid: 2, seconds: 3, nanoseconds: 4)))
        #expect(summary.inodes == 1)
    }

    @Test func oddNames() throws {
        var maker = TreeMaker()
        // Some come before `.`, or between `.` and `..`.
        for name in [
            "!", "+", "-", ".!", ".-", "...", "..a", ".a", "\u{1}", "\n", "é", String(repeating: "n", count: 255),
        ] {
            maker.add(name, .fifo)
        }
        maker.add([0xFF, 0xFE], .fifo)
        #expect(try check(maker).names == 13)
    }

    @Test func manyNames() throws {
        var maker = TreeMaker()
        let directory = maker.directory("many")
        for number in 0..<3000 {
            let name = String(repeating: "x", count: number % 7 * 40) + "\(number)"
            if number % 10 == 9 {
                _ = maker.directory(name, in: directory)
            } else {
                maker.add(name, in: directory, .fifo)
            }
        }
        #expect(try check(maker).names == 3001)
    }

    @Test func directoriesThatJustFitABlock() throws {
        // `.` and `..` take 27 bytes, the head of an inode 64.
        for size in [4096 - 64 - 27, 4096 - 27, 2 * 4096 - 27, 2 * 4096 - 64 - 27] {
            for change in -1...1 {
                var maker = TreeMaker()
                let directory = maker.directory("d")
                var left = size + change
                var number = 10
                while left > 0 {
                    let count = left > 400 ? 200 : left > 267 ? left - 200 : left
                    maker.add(String(repeating: "n", count: count - 12 - 2) + "\(number)", in: directory, .fifo)
                    left -= count
                    number += 1
                }
                try check(maker)
            }
        }
    }

    @Test func linkTargetsOfEveryLength() throws {
        var maker = TreeMaker()
        let attribute = FileTree.Attributes(permissions: 0o777, xattrs: [.init("trusted.a", [1, 2, 3])])
        let lengths = Array(1...70) + Array(stride(from: 71, through: 3900, by: 191)) + Array(3950...4095)
        for length in lengths {
            let target = (0..<length).map { $0 % 100 == 99 ? UInt8(ascii: "/") : UInt8(ascii: "t") }
            maker.add("\(length)", .symlink(target), .init(permissions: 0o777))
            maker.add("\(length)x", .symlink(target), attribute)
        }
        #expect(try check(maker).symlinks == 2 * lengths.count)
        for length in [0, 4096] {
            var maker = TreeMaker()
            maker.add("a", .symlink([UInt8](repeating: 1, count: length)))
            #expect(refusal(maker) == .badSymlink)
        }
    }

    @Test func extendedAttributes() throws {
        var maker = TreeMaker()
        func add(_ name: String, _ xattrs: [FileTree.Xattr], mode: UInt16 = 0o644) {
            maker.add(name, .file(size: 0, []), .init(permissions: mode, xattrs: xattrs))
            let directory = maker.directory(name + "-directory", .init(permissions: 0o755, xattrs: xattrs))
            maker.add("inner", in: directory, .fifo)
        }
        add("many", (0..<300).map { .init("user.\($0)", [UInt8](repeating: 7, count: $0)) })
        add("large", [.init("user.large", [UInt8](repeating: 1, count: 60_000)), .init("trusted.empty", [])])
        add("long", [.init("user." + String(repeating: "n", count: 250), [1])])
        add("capable", [.init("security.capability", [1, 0, 0, 2, 0, 4] + [UInt8](repeating: 0, count: 14))])
        // Version 2, then tag, permissions and id of each entry (acl(5)).
        let none: [UInt8] = [0xFF, 0xFF, 0xFF, 0xFF]
        let acl: [UInt8] =
            [2, 0, 0, 0, 1, 0, 6, 0] + none + [2, 0, 7, 0, 0xE8, 3, 0, 0, 4, 0, 4, 0] + none + [0x10, 0, 6, 0] + none
            + [0x20, 0, 4, 0] + none
        add("acl", [.init("system.posix_acl_access", acl)], mode: 0o664)
        _ = maker.directory("default", .init(permissions: 0o755, xattrs: [.init("system.posix_acl_default", acl)]))
        try check(maker)
        for xattr in [
            .init("unknown.a", []), .init("user.", []), .init("user.a", [UInt8](repeating: 1, count: 65_536)),
        ]
            as [FileTree.Xattr]
        {
            var maker = TreeMaker()
            maker.add("a", .fifo, .init(permissions: 0, xattrs: [xattr]))
            #expect(refusal(maker) == .badXattr)
        }
    }

    @Test func attributesAndDevices() throws {
        var maker = TreeMaker()
        maker.add(
            "a", .fifo,
            .init(
                permissions: 0o7777, uid: 4_294_967_294, gid: 2_147_483_642, seconds: 9_223_372_036,
                nanoseconds: 999_999_999))
        maker.add("b", .socket)
        maker.add("c", .characterDevice(.init(major: 259, minor: 70_000)))
        maker.add("d", .blockDevice(.init(major: 4095, minor: 1_048_575)))
        #expect(try check(maker).specialFiles == 4)
    }

    @Test func hardLinks() throws {
        var maker = TreeMaker()
        let file = maker.add("first", .file(size: 3, [.init(fileBlock: 0, device: 1, block: 0, count: 1)]))
        let directory = maker.directory("d")
        for number in 0..<5000 { maker.link(Array("\(number)".utf8), to: file, in: directory) }
        #expect(try check(maker, devices: [1]).regularFiles == 1)
    }

    @Test func filesWithAndWithoutHoles() throws {
        var maker = TreeMaker()
        func add(_ name: String, _ size: UInt64, _ extents: [(UInt32, UInt32, UInt32)]) {
            maker.add(name, .file(size: size, extents.map { .init(fileBlock: $0, device: 1, block: $1, count: $2) }))
        }
        add("empty", 0, [])
        add("one byte", 1, [(0, 5, 1)])
        add("blocks", 40_000, [(0, 1, 10)])
        add("hole", 1 << 40, [])
        add("hole first", 5 * 4096, [(3, 2, 2)])
        add("hole last", 70_001, [(0, 0, 1)])
        add("pieces", 100 * 4096 - 1, [(1, 7, 3), (4, 20, 1), (9, 0, 2), (99, 31, 1)])
        add("far", (1 << 24 + 4) * 4096, [(1 << 24, 3, 4)])
        #expect(try check(maker, devices: [32]).regularFiles == 8)
        var scattered = TreeMaker()
        scattered.add("a", .file(size: 1 << 40, [.init(fileBlock: 1, device: 1, block: 0, count: 1)]))
        #expect(refusal(scattered) == .limitExceeded)
    }

    @Test func asManyDevicesAsAnImageMayHave() throws {
        var maker = TreeMaker()
        let count = Limits.maxBlobsPerImage
        for device in 1...count {
            maker.add("\(device)", .file(size: 4097, [.init(fileBlock: 0, device: UInt16(device), block: 1, count: 2)]))
        }
        try check(maker, devices: [Int](repeating: 3, count: count))
        // A model may have more.
        let most = [Int](repeating: 3, count: Limits.maxFilesPerModel)
        _ = try BootstrapTree(try write(maker.tree, most), devices: most.map { UInt64($0 * Limits.blockSize) })
        let error = #expect(throws: ErofsError.self) { try write(maker.tree, most + [3]) }
        #expect(error?.code == .limitExceeded)
    }

    @Test func nestingIsBounded() throws {
        func chain(_ depth: Int) -> TreeMaker {
            var maker = TreeMaker()
            var last = 0
            for _ in 1..<depth { last = maker.directory("d", in: last) }
            return maker
        }
        let deepest = try write(chain(BootstrapValidator.maxDepth).tree)
        #expect(try deepest.withUnsafeBytes { try BootstrapValidator.validate($0, devices: []) }.directories == 2048)
        #expect(refusal(chain(BootstrapValidator.maxDepth + 1)) == .limitExceeded)
    }
}

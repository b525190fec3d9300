import Glibc
import ImageBuild
import ImageFormat
import LinuxSystem
import TestSupport
import Testing

@Suite("A directory's tree is stored as it is, whatever its names, holes and links")
struct DirectoryTreeTests {
    private let fixture: BuildFixture
    private let tree: String

    init() throws {
        fixture = try BuildFixture("tree")
        tree = try fixture.scratch.makeDirectory("tree")
    }

    /// Writes pieces of a file that has `size` bytes.
    private func write(_ name: String, size: UInt64, _ pieces: [UInt64: [UInt8]]) throws {
        let file = try File(path: tree + "/" + name, flags: O_WRONLY | O_CREAT | O_TRUNC, mode: 0o644)
        try file.truncate(to: size)
        for (offset, bytes) in pieces { try file.writeAll(bytes, at: offset) }
    }

    @Test(.timeLimit(.minutes(1))) func holesOfATebibyteCostNothing() async throws {
        let size: UInt64 = 1 << 40
        let ends = Array("the end".utf8)
        let pieces: [UInt64: [UInt8]] = [
            0: [1], 5 * 4096 + 1: [2], 700_000_000_001: [3], size - UInt64(ends.count): ends,
        ]
        try write("sparse", size: size, pieces)
        try write("nothing", size: size, [:])
        let result = try await fixture.build(.directory(tree))
        #expect(result.fileBytes == 2 * size && result.rawSize == 3 * 16 << 20, "three parts of 16 MiB have data")
        guard KernelRequirement.shouldRun else { return }
        try await fixture.mounted { target in
            let file = try File(path: target + "/sparse", flags: O_RDONLY)
            for (offset, bytes) in pieces { #expect(try file.bytes(at: offset, count: bytes.count) == bytes) }
            #expect(try file.bytes(at: 4096, count: 4096) == [UInt8](repeating: 0, count: 4096))
        }
    }

    @Test func zerosAreHolesWhereverTheyCameFrom() async throws {
        let part = 1 << 20
        let bytes = [UInt8](repeating: 5, count: part) + [UInt8](repeating: 0, count: 2 * part) + [6]
        try write("file", size: UInt64(bytes.count), [0: bytes])
        let dense = try await fixture.build(.directory(tree), to: "dense")
        try Command.run("fallocate", "--dig-holes", tree + "/file")
        try Command.run("touch", "-d", "@1", tree + "/file", tree)
        try await fixture.build(.directory(tree), to: "sparse")
        try Command.run("cp", "--sparse=never", "-a", tree, fixture.path("copy"))
        let copy = try await fixture.build(.directory(fixture.path("copy")), to: "copied")
        #expect(dense.rawSize == UInt64(part + 4096))
        #expect(try await fixture.inspect("sparse").manifestDigest == copy.manifestDigest)
    }

    @Test func namesHaveUpTo255Bytes() async throws {
        let name = String(repeating: "n", count: 255)
        for (name, text) in [(name, "1"), (String(name.dropLast()), "2")] {
            try write(name, size: 1, [0: Array(text.utf8)])
        }
        try Directory.create(tree + "/" + String(repeating: "d", count: 255), mode: 0o755)
        let result = try await fixture.build(.directory(tree))
        #expect(result.files == 4)
        guard KernelRequirement.shouldRun else { return }
        #expect(try await fixture.mounted { try fixture.contents($0 + "/" + name) } == Array("1".utf8))
    }

    @Test func namesOfOneFileShareItsData() async throws {
        try Directory.replaceFile(tree + "/z", [UInt8](repeating: 1, count: 10_000))
        try Directory.create(tree + "/a", mode: 0o755)
        for name in ["/a/first", "/other"] { #expect(link(tree + "/z", tree + name) == 0) }
        let result = try await fixture.build(.directory(tree))
        #expect(result.files == 3 && result.fileBytes == 10_000 && result.rawSize == 3 * 4096)
        #expect(try await fixture.inspect().tree?.files == 1)
    }

    @Test func timesBefore1970Become0() async throws {
        try Directory.replaceFile(tree + "/old", [1])
        var digests: Set<String> = []
        for time in ["@-5.5", "@0"] {
            try Command.run("touch", "-d", time, tree + "/old", tree)
            digests.insert("\(try await fixture.build(.directory(tree)).manifestDigest)")
        }
        #expect(digests.count == 1)
    }

    @Test(arguments: [true, false]) func aFileThatChangesItsSizeIsNamed(grows: Bool) async throws {
        try Directory.replaceFile(tree + "/busy", [UInt8](repeating: 1, count: 5 << 20))
        let file = try File(path: tree + "/busy", flags: O_WRONLY)
        let builder = ImageBuilder(options: try fixture.options())
        let error = await #expect(throws: ImageBuildError.self) {
            try await builder.build(
                source: .directory(tree), destination: .layout(path: fixture.path("image"), tag: nil)
            ) { _ in try? file.truncate(to: grows ? 6 << 20 : 4 << 20) }
        }
        #expect(error?.description.contains("busy changed while it was read") == true, "\(String(describing: error))")
        #expect(fixture.leftovers == [])
    }
}

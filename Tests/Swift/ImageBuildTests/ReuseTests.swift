import ChunkCore
import Glibc
import ImageBuild
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@Suite("An image that reuses an earlier one stores only what is new")
struct ReuseTests {
    private let fixture: BuildFixture

    init() throws { fixture = try BuildFixture("reuse") }

    /// Files of random bytes, 20 KB to 700 KB, in two directories.
    private func tree(files: Int, seed: UInt64) throws -> String {
        let tree = try fixture.scratch.makeDirectory("tree")
        for directory in ["a", "b"] { try Directory.create(tree + "/" + directory, mode: 0o755) }
        for number in 0..<files {
            var random = SeededGenerator(seed: seed &+ UInt64(number))
            let size = 20_000 + Int(random.next() % 680_000)
            try Directory.replaceFile("\(tree)/\(number % 2 == 0 ? "a" : "b")/\(number)", random.bytes(size))
        }
        return tree
    }

    private func shell(_ command: String, in tree: String) throws {
        try Command.run("sh", "-c", "cd '\(tree)' && \(command)")
    }

    @Test(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), arguments: [true, false])
    func theMountedImageIsTheTree(compressed: Bool) async throws {
        let seed = printedSeed()
        let tree = try fixture.scratch.makeDirectory("tree")
        try SampleTree.make(at: tree, SampleTree.Options(seed: seed))
        let format: BuildOptions.BlobFormat = compressed ? .zstd(level: 3) : .raw
        try await fixture.build(.directory(tree), tag: "1") { $0.format = format }
        try shell("head -c 3000000 /dev/urandom >new && head -c 5000 /dev/urandom >small", in: tree)
        func build(_ tag: String, reusing earlier: String) async throws -> BuildResult {
            try await fixture.build(.directory(tree), tag: tag) {
                $0.format = format
                $0.reusedTag = earlier
            }
        }
        let second = try await build("2", reusing: "1")
        #expect(try await fixture.inspect(tag: "2").blobs.count == 2)
        #expect(second.sentSize < second.storedSize / 2, "\(second)")
        try await fixture.compare(tree, tag: "2", seed: seed)
        #expect(try await build("3", reusing: "2").manifestDigest == second.manifestDigest, "nothing has changed")
        #expect(fixture.leftovers == [])
    }

    /// The work on one file, and its size afterwards.
    enum Change: String, CaseIterable, Sendable {
        case other = "head -c 300000 /dev/urandom >a/20"
        case longer = "head -c 100000 /dev/urandom >>b/41"
        case added = "head -c 500000 /dev/urandom >a/new"
        case removed = "rm b/5"
    }

    @Test(arguments: Change.allCases)
    func aChangeSendsLittleMoreThanTheFile(change: Change) async throws {
        let registry = try RegistryFixture.start()
        defer { registry.stop() }
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: HostConfiguration(usesPlainHTTP: true)]))
        let tree = try tree(files: 80, seed: printedSeed())
        func push(_ tag: String, reusing earlier: String?) async throws -> BuildResult {
            let options = try fixture.options { $0.reusedTag = earlier }
            return try await ImageBuilder(options: options, registry: client)
                .build(
                    source: .directory(tree), destination: ImageDestination(argument: "\(registry.host)/large:\(tag)"))
        }
        let before = try await push("before", reusing: nil)
        #expect(before.storedSize > 20_000_000 && before.sentSize > before.storedSize)
        #expect(try await push("same", reusing: "before").sentSize == 0)
        try shell(change.rawValue, in: tree)
        let after = try await push("after", reusing: "before")
        #expect(after.sentSize < 1_500_000, "\(after)")
        await client.shutDown()
    }

    @Test func oldDataLeavesAndBlobsStayFew() async throws {
        let tree = try tree(files: 30, seed: printedSeed())
        var earlier: String?
        for number in 1...14 {
            let tag = "\(number)"
            try await fixture.build(.directory(tree), tag: tag) { $0.reusedTag = earlier }
            let blobs = try await fixture.inspect(tag: tag).blobs
            let data = try #require(try await fixture.inspect(tag: tag).tree).fileBytes
            #expect(blobs.count <= 8)
            #expect(blobs.reduce(0) { $0 + $1.rawSize } < data * 2 + 2_000_000, "more than half is of use")
            earlier = tag
            try shell("head -c 400000 /dev/urandom >a/\(number * 2 % 30)", in: tree)
        }
        try shell("for file in a/* b/*; do head -c 100000 /dev/urandom >$file; done", in: tree)
        try await fixture.build(.directory(tree), tag: "other") { $0.reusedTag = earlier }
        #expect(try await fixture.inspect(tag: "other").blobs.count == 1, "nothing of the old data is left")
    }

    @Test func whatCannotBeReusedIsNamed() async throws {
        let tree = try tree(files: 2, seed: printedSeed())
        var tar = TarArchive()
        tar.add("file", .file, [1])
        try OCIImage(layers: [tar]).write(to: fixture.path("image"), tag: "ordinary")
        for tag in ["missing", "ordinary"] {
            let error = await #expect(throws: ImageBuildError.self) {
                try await fixture.build(.directory(tree), tag: "new") { $0.reusedTag = tag }
            }
            #expect(error?.description.contains(tag) == true, "\(String(describing: error))")
        }
    }
}

import ChunkCore
import ImageBuild
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@Suite("A large directory is split into blobs")
struct BlobSplitTests {
    private static let limit: UInt64 = 4 << 20
    private let fixture: BuildFixture
    private let seed: UInt64 = printedSeed()
    private let tree: String

    init() throws {
        fixture = try BuildFixture("split")
        tree = try fixture.scratch.makeDirectory("tree")
    }

    private func write(_ name: String, bytes: Int, salt: UInt64) throws {
        var random: SeededGenerator = SeededGenerator(seed: seed &+ salt)
        try Directory.replaceFile(tree + "/" + name, random.bytes(bytes))
    }

    @discardableResult
    private func build(_ tag: String, reusing earlier: String? = nil, limit: UInt64? = Self.limit) async throws
        -> BuildResult
    {
        try await fixture.build(.directory(tree), tag: tag) {
            $0.maxBlobSize = limit
            $0.reusedTag = earlier
        }
    }

    private func blobSizes(_ tag: String) async throws -> [UInt64] {
        try await fixture.inspect(tag: tag).layers.filter { $0.mediaType == MediaTypes.blobZstd }.map(\.size)
    }

    @Test(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
    func filesSpanBlobsAndEqualBlobsAreListedOnce() async throws {
        for name in ["a", "b"] { try write(name, bytes: 3 << 20, salt: 0) }
        try write("c", bytes: 9_500_001, salt: 1)
        try write("d", bytes: 10, salt: 2)
        try Command.run("sh", "-c", "cd '\(tree)' && ln c e && truncate -s 20M d && cat a >>d")
        let result: BuildResult = try await build("1")
        let sizes: [UInt64] = try await blobSizes("1")
        #expect(sizes.count >= 4 && sizes.allSatisfy { $0 <= Self.limit }, "\(sizes)")
        #expect(result.rawSize < 19 << 20, "a and b have one blob")
        try await fixture.compare(tree, tag: "1", seed: seed)
        #expect(try await build("2").manifestDigest == result.manifestDigest)
    }

    @Test func aTreeWithinTheLimitHasTheSameDigestAtAnyLimit() async throws {
        try write("a", bytes: 3_500_000, salt: 0)
        #expect(try await build("1").manifestDigest == build("2", limit: nil).manifestDigest)
        #expect(try await blobSizes("1").count == 1)
    }

    @Test(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
    func reuseKeepsManyBlobsAndSplitsNewData() async throws {
        try write("a", bytes: 30 << 20, salt: 0)
        let first: BuildResult = try await build("1")
        #expect(try await build("2", reusing: "1").manifestDigest == first.manifestDigest)
        try write("b", bytes: 9_000_000, salt: 1)
        let third: BuildResult = try await build("3", reusing: "1")
        #expect(third.sentSize < 13_000_000)
        #expect(try await blobSizes("3").allSatisfy { $0 <= Self.limit })
        try await fixture.compare(tree, tag: "3", seed: seed)
        #expect(try await build("4", reusing: "3").manifestDigest == third.manifestDigest)
    }

    @Test func tooManyBlobsAreRefusedBeforeAnyIsPacked() async throws {
        for number in 0...Limits.maxBlobsPerImage { try write("\(number)", bytes: 4096, salt: UInt64(number)) }
        let error: ImageBuildError? = await #expect(throws: ImageBuildError.self) { try await build("1", limit: 8192) }
        #expect(error?.code == .limitExceeded && "\(String(describing: error))".contains("--max-blob-size"))
    }

    @Test func aPushThatFailedResumesAfterItsFinishedBlobs() async throws {
        try write("a", bytes: 9 << 20, salt: 0)
        let registry: HostedRegistry = try HostedRegistry(.plain, ["max_blob": "\(Self.limit)", "max_uploads": "2"])
        let client: RegistryClient = RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: HostConfiguration(usesPlainHTTP: true)]))
        func push(limit: UInt64?) async throws {
            _ = try await ImageBuilder(options: try fixture.options { $0.maxBlobSize = limit }, registry: client)
                .build(source: .directory(tree), destination: .registry(try Reference(registry.host + "/model:1")))
        }
        let refusal: ImageBuildError? = await #expect(throws: ImageBuildError.self) { try await push(limit: nil) }
        #expect(String(describing: refusal).contains("--max-blob-size"))
        await #expect(throws: ImageBuildError.self) { try await push(limit: Self.limit) }
        try registry.set(["max_uploads": "1000"])
        let resumed: [HostedRegistry.Request] = try await registry.requests { try await push(limit: Self.limit) }
        #expect(resumed.largeUploads.count == 1)
    }
}

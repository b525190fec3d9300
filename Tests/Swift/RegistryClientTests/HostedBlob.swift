import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// A fake registry, a blob of 3 MiB for it, and a client with credentials and a directory for temporary copies.
struct HostedBlob: Sendable {
    static let size: UInt64 = 3 << 20
    static let content: [UInt8] = {
        var random: SeededGenerator = SeededGenerator(seed: 1)
        return random.bytes(Int(size))
    }()
    static let digest: Digest = SHA256.hash(content)

    let registry: HostedRegistry
    let reference: Reference
    let client: RegistryClient
    private let directory: TemporaryDirectory

    /// `firstByte` scales all waits: the long ones are 60 times as long.
    init(
        _ profile: HostedRegistry.Profile, _ overrides: [String: String] = [:], tls: TestPKI? = nil,
        firstByte: Duration = .seconds(10), hasRoom: Bool = true,
        configure: (HostedRegistry, inout RegistryConfiguration) -> Void = { _, _ in }
    ) throws {
        registry = try HostedRegistry(profile, overrides, tls: tls)
        reference = try Reference("\(registry.host)/test/blob:1")
        directory = try TemporaryDirectory()
        let host: HostConfiguration = HostConfiguration(
            usesPlainHTTP: tls == nil, credential: .user(HostedRegistry.password), caFile: tls?.caFile)
        var configuration: RegistryConfiguration = RegistryConfiguration(
            hosts: [registry.host: host], timeouts: TransferTimeouts(firstByte: firstByte),
            retry: RetryPolicy(baseDelay: .milliseconds(5), maxRetryAfter: .milliseconds(20)))
        configure(registry, &configuration)
        client = RegistryClient(
            configuration: configuration, budget: SpaceBudget(directory: directory.path + (hasRoom ? "" : "/missing")))
    }

    @discardableResult
    func push() async throws -> Bool { try await client.push(.bytes(Self.content), digest: Self.digest, to: reference) }

    /// The bytes that the client gives for 100,000 bytes from an offset, and the right ones.
    func bytes(
        at offset: UInt64, bypassingCaches: Bool = false, waitsForCache: Bool = true
    ) async throws -> (found: [UInt8], expected: [UInt8]) {
        let bytes: Bytes = Bytes()
        let range: Range<UInt64> = offset..<offset + 100_000
        _ = try await client.blobRange(
            Self.digest, of: reference, range: range, totalSize: Self.size, bypassingCaches: bypassingCaches,
            waitsForCache: waitsForCache, sink: bytes.take)
        return (bytes.all, Array(Self.content[Int(range.lowerBound)..<Int(range.upperBound)]))
    }

    func read(at offset: UInt64 = 5, bypassingCaches: Bool = false, waitsForCache: Bool = true) async throws {
        let (found, expected) = try await bytes(
            at: offset, bypassingCaches: bypassingCaches, waitsForCache: waitsForCache)
        let isRight: Bool = found == expected
        #expect(isRight, "bytes from \(offset)")
    }

    /// Reads eight ranges at once.
    func readInParallel() async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            for number in 0..<8 as Range<UInt64> { group.addTask { try await read(at: (7 - number) * 400_000) } }
            try await group.waitForAll()
        }
    }
}

import AgentTelemetry
import ChunkCore
import Concurrency
import Fetching
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import RegistryClient
import Telemetry
import TestSupport
import Testing

@testable import Cluster
@testable import Downloads
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import PullTestSupport

@Suite("Files of models that several nodes pull", .timeLimit(.minutes(3))) struct FilePullTests {
    private let cluster: PullCluster
    private let registry: RegistryFixture
    private var origin: String { "registry/\(registry.host)" }

    init() throws { (cluster, registry) = (try PullCluster(), try RegistryFixture.start()) }

    private static func jobs(_ image: PushedImage, secret: UInt8? = nil) -> [FilePuller.Job] {
        image.blobs.dropFirst().map { bytes in
            FilePuller.Job(
                FileList.File(path: "f\(bytes.count)", size: UInt64(bytes.count), digest: SHA256.hash(bytes)),
                FileAccess(secret: secret.map { SHA256.hash([$0]) }, repository: image.repository.name))
        }
    }

    private static func pull(_ jobs: [FilePuller.Job], from origin: Reference, on node: PullRig) async throws {
        try await node.files.pull(jobs, from: node.source(origin))
        #expect(node.gate.layers.isSuperset(of: jobs.map(\.layer)))
    }

    private static func hold(_ job: FilePuller.Job, _ bytes: [UInt8], on node: PullRig) async throws {
        let file = SharedFile(job.file.content, key: job.access.key)
        await node.cluster.partTable.join([try FakeFileProvider(file, bytes)])
    }

    @Test func coldNodesDivideEachFile() async throws {
        let image = try await PushedImage.push(to: registry, "model", layers: [42_000_001, 9_000_000, 999])
        let jobs = Self.jobs(image)
        try await cluster.with(4, registry) { nodes in
            try await nodes.concurrentMap { try await Self.pull(jobs, from: image.repository, on: $0) }
            let ratio = Double(nodes.reduce(0) { $0 + $1.bytes(from: origin) }) / 51_001_000
            #expect(ratio >= 1 && ratio < 1.3)
        }
    }

    @Test func piecesFetchedAheadForPeersAreUsedAndTheirSpaceIsFreed() async throws {
        let image = try await PushedImage.push(to: registry, "model", layers: [9_000_000])
        let file = SharedFile(Self.jobs(image)[0].file.content, key: nil)
        try await cluster.with(1, registry) { nodes in
            let node = nodes[0]
            @Sendable func scratchFiles() -> Int {
                ((try? Directory.names("/proc/self/fd")) ?? []).count { name in
                    var path = [CChar](repeating: 0, count: 4096)
                    let count = max(0, readlink("/proc/self/fd/" + name, &path, 4096))
                    return path[..<count].map { UInt8(bitPattern: $0) }.starts(with: "\(node.directory)/pieces.".utf8)
                }
            }
            let pieces = node.files.pieces(of: file, from: node.puller.source(image.repository, for: nil, peers: nil))
            func served(_ number: Int, mayFetch: Bool) async throws -> Bool {
                let answer = await pieces.read(number, mayFetch: mayFetch, wait: .seconds(60))
                guard case .here(let bytes, let offset, _) = answer else { return false }
                let expected = Array(image.blobs[1].dropFirst(number << 22).prefix(1 << 22))
                return SHA256.hash(try bytes.bytes(at: offset, count: expected.count)) == SHA256.hash(expected)
            }
            #expect(try await !served(2, mayFetch: false))
            for number in [2, 1] { #expect(try await served(number, mayFetch: true)) }
            #expect(scratchFiles() == 1 && pieces.residency.bits == [0b110])

            let gate = node.puller.gate
            try #require(await gate.isBack(within: .seconds(30)))
            let draft = try #require(try await gate.beginFile(file.content))
            try await node.files.write(pieces, to: draft)
            try await gate.endLayer(file.layer)
            pieces.enter(.verified)
            #expect(await Wait.eventually(.seconds(30)) { scratchFiles() == 0 })
            for number in 0..<3 { #expect(try await served(number, mayFetch: false)) }
            #expect(node.bytes(from: origin) == 9_000_000)
        }
    }

    @Test func aLyingPeerCostsOneDownloadAndIsSkippedForLaterFiles() async throws {
        let image = try await PushedImage.push(to: registry, "model", layers: (0..<20).map { 1000 + $0 })
        let jobs = Self.jobs(image)
        try await cluster.with(2, registry) { nodes in
            try await jobs.concurrentMap {
                try await Self.hold($0, Array(repeating: 7, count: Int($0.file.size)), on: nodes[0])
            }
            try await Self.pull(jobs, from: image.repository, on: nodes[1])
            #expect(nodes[1].bytes(from: origin) == jobs.reduce(0) { $0 + $1.file.size })
            #expect((1000..<9000).contains(nodes[1].bytes(from: "peer")), "only the first eight files may ask it")
            #expect(nodes[1].metrics.mismatches.value > 0)
        }
    }

    @Test func aDigestAloneGetsAPrivateFileNeitherFromAPeerNorFromTheNode() async throws {
        let image = try await PushedImage.push(to: registry, "model", layers: [5_000_000])
        let empty = try Reference(registry: registry.host, repository: "empty")
        let job = Self.jobs(image, secret: 1)[0]
        try await cluster.with(2, registry) { nodes in
            try await Self.hold(job, image.blobs[1], on: nodes[0])
            try await Self.pull([job], from: image.repository, on: nodes[1])
            #expect(nodes[1].bytes(from: "peer") == 5_000_000 && nodes[1].bytes(from: origin) == 0)
            for secret in [nil, UInt8(2)] {
                let other = Self.jobs(image, secret: secret)
                await #expect(throws: RegistryError.self) { try await Self.pull(other, from: empty, on: nodes[1]) }
                #expect(await !nodes[1].files.ledger.admits(other[0].access, to: job.layer))
            }
            // A repository that really has the file proves it with one download.
            for _ in 0..<2 { try await Self.pull(Self.jobs(image, secret: 2), from: image.repository, on: nodes[1]) }
            #expect(nodes[1].bytes(from: "peer") == 5_000_000 && nodes[1].bytes(from: origin) == 5_000_000)

            let (supplier, asker) = (nodes[0].cluster.own, nodes[1].cluster.own)
            let shared = SharedFile(job.file.content, key: job.access.key).parts
            var guessed = SharedFile(job.file.content, key: nil).parts.part(0).request(asker: asker, supplier: supplier)
            guessed.blob = shared.id
            let replayed = shared.part(0).request(asker: supplier, supplier: asker)
            var beyond = shared.part(1).request(asker: asker, supplier: supplier)
            beyond.at = 2
            for request in [guessed, replayed, beyond] {
                if case .absent = await nodes[0].cluster.partTable.answer(request, for: asker) { continue }
                Issue.record("\(request) was not refused")
            }
        }
    }
}

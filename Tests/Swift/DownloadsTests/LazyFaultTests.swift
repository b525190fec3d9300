import ChunkCore
import ControlAPI
import FetchScheduling
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import PeerTestSupport
import Settings
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import Cluster
@testable import AgentTestSupport
@testable import PullTestSupport

/// Two whole agents that have mounted one image. `supplier` has all of it.
private struct Pair {
    static let bootstrap = [UInt8](repeating: 7, count: 4096)

    let image: TestImage
    let registry: RegistryFixture
    let fixture: AgentFixture
    let agent: AgentRuntime
    let supplier: ClusterNode
    let asker: ClusterNode

    static func with(_ fault: TransferFaultTests.Fault, _ body: (Pair) async throws -> Void) async throws {
        let (first, second, authority) = (try AgentFixture(), try AgentFixture(), try await TestAuthority.make())
        var random = SeededGenerator(seed: 1)
        let image = try await TestImage.push(
            random.bytes(4 << 20), to: "\(first.host)/app:1", compressed: false, host: first.host)
        let seed = try Ports.free()
        func settings(_ fixture: AgentFixture, _ name: String, port: UInt16) async throws -> AgentSettings {
            let files = try await authority.files(name)
            return fixture.settings(without: AgentFixture.Download.allCases) {
                ($0.cluster.certFile, $0.cluster.keyFile, $0.cluster.caFile) = (
                    files.certificate, files.key, files.bundle
                )
                ($0.cluster.trustDomain, $0.cluster.seeds) = ("\(authority.trustDomain)", "127.0.0.1:\(seed)")
                $0.cluster.listen = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
            }
        }
        var holding = try await settings(first, "supplier", port: seed)
        // The asker then names the chunks without the key that the supplier requires.
        if fault == .wrongCredentials {
            holding.cluster.keyedImages = [try #require(RepositoryPattern("\(first.host)/*"))]
        }
        try await first.run(holding) { other in
            try await second.run(try await settings(second, "asker", port: try Ports.free()), others: [first.host]) {
                agent in
                let (supplier, asker) = (try #require(other.cluster), try #require(agent.cluster))
                try #require(await Wait.eventually(.seconds(30)) { !supplier.isAlone && !asker.isAlone })
                _ = try await other.service.prefetch(PrefetchRequest(reference: image.reference)) { _ in }
                try serve(image, on: supplier, isDamaged: false)
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
                try #require(
                    await Wait.eventually(.seconds(30)) {
                        fault == .wrongCredentials
                            || asker.blobs.table.withLock { $0.swarms.values.map(\.id) }.contains(
                                where: asker.knowsCompleteCopy)
                    })
                if fault == .damagedPeer { try serve(image, on: supplier, isDamaged: true) }
                if fault == .backoff {
                    first.registry.stop()
                    asker.view.state.withLock { $0.selector.noteSilent(supplier.own, now: asker.view.now) }
                }
                try await body(
                    Pair(
                        image: image, registry: first.registry, fixture: second, agent: agent, supplier: supplier,
                        asker: asker))
            }
        }
    }

    /// The gate of these tests has no files.
    private static func serve(_ image: TestImage, on node: ClusterNode, isDamaged: Bool) throws {
        var (data, metadata) = (image.raw, bootstrap)
        if isDamaged { (data[1], metadata[1]) = (~data[1], 0) }
        let (chunks, part) = (try File.sealed(name: "data", data), try File.sealed(name: "bootstrap", metadata))
        node.blobs.table.withLock { for key in $0.swarms.keys { $0.swarms[key]?.file = chunks } }
        node.images.offer(SHA256.hash(bootstrap), of: image.manifest) { part }
    }

    func reads(_ chunks: Range<Int>) async -> Bool {
        await off { [gate = fixture.gate, blob = image.blob, range = image.range(chunks)] in gate.read(blob, range) }
            == .bytes(image.bytes(image.range(chunks)))
    }

    var isSupplierQuarantined: Bool {
        asker.view.snapshot.selector.status(of: supplier.own, now: asker.view.now)?.quarantineReason != nil
    }

    func getsBootstrap(isLastResort: Bool) async -> Bool {
        let digest = SHA256.hash(Self.bootstrap)
        return await asker.images.fetchPart(digest, size: 4096, of: image.manifest, isLastResort: isLastResort) != nil
    }
}

extension TransferFaultTests {
    enum LazyKind: CaseIterable { case chunks, metadata }

    @Test(arguments: LazyKind.allCases, Fault.allCases)
    func aLazyMountKeepsToThePolicy(_ kind: LazyKind, _ fault: Fault) async throws {
        try await Pair.with(fault) { pair in
            var limits = LimitsRequest()
            if fault == .rateLimit { limits.downloadBytesPerSecond = 1 << 20 }
            if fault == .waitingReader { limits.prefetchBytesPerSecond = 32 << 10 }
            _ = try await pair.agent.service.limits(limits)
            let background = Task { [service = pair.agent.service, reference = pair.image.reference] in
                if fault == .waitingReader {
                    _ = try await service.prefetch(PrefetchRequest(reference: reference)) { _ in }
                }
            }
            defer { background.cancel() }
            if fault == .waitingReader {
                let (gate, blob) = (pair.fixture.gate, pair.image.blob)
                let hasBegun = await off { gate.waitResident(blob, 1) }
                try #require(hasBegun)
            }
            let isServed = fault != .damagedPeer && fault != .wrongCredentials
            let start = ContinuousClock.now
            switch kind {
            case .chunks:
                // Otherwise the registry could overtake a slow peer, whose damaged chunk would then never arrive.
                if fault == .damagedPeer { pair.registry.pause() }
                async let isRight = pair.reads(fault == .waitingReader ? 15..<16 : 0..<16)
                if fault == .damagedPeer {
                    _ = await Wait.eventually(.seconds(8)) { pair.isSupplierQuarantined }
                    pair.registry.resume()
                }
                #expect(await isRight)
                if fault == .rateLimit { #expect(.now - start >= .seconds(1)) }
                let source = isServed ? "peer" : "registry/\(try Reference(pair.image.reference).registry)"
                #expect(await Wait.eventually(.seconds(30)) { pair.agent.metrics.fetchedBytes[source].value > 0 })
                if fault == .wrongCredentials { #expect(pair.supplier.view.clusterMetrics.servedBytes.value == 0) }
            case .metadata:
                // A mount waits for it, so no limit applies.
                #expect(await pair.getsBootstrap(isLastResort: fault == .backoff) == isServed)
            }
            if fault == .waitingReader { #expect(pair.fixture.gate.resident(pair.image.blob) < 16) }
            #expect(pair.isSupplierQuarantined == (fault == .damagedPeer))
        }
    }
}

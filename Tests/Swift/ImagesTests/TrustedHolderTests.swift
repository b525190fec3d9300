import ChunkCore
import ControlAPI
import Foundation
import Gossip
import Integrity
import OCISpec
import RegistryClient
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport
@testable import Cluster
@testable import Fetching
@testable import ImageState
@testable import Images
@testable import PullTestSupport

@Suite struct EntrustedPageTests {
    @Test(arguments: [0, 1, 3]) func aDescriptionIsAssembledFromItsPages(pages: Int) async throws {
        let image = EntrustedImage(repository: "r.example/app", manifest: [1], config: [2])
        var bytes: [UInt8] = try OCIJSON.encode(image)
        bytes += repeatElement(UInt8(ascii: " "), count: max(0, pages * ImageEntruster.pageSize - bytes.count))
        let found = await ImageEntruster.assemble { [bytes] in Data(bytes.dropFirst($0).prefix(ImageEntruster.pageSize))
        }
        #expect(found == image)
    }

    @Test func endlessPagesEndAtTheLimit() async {
        let last = Mutex<Int>(0)
        let found = await ImageEntruster.assemble { offset in
            last.withLock { $0 = offset }
            return Data(count: ImageEntruster.pageSize)
        }
        #expect(found == nil && last.withLock { $0 } == EntrustedImage.maxBytes)
    }

    @Test func theDoctorNamesAFewImages() {
        #expect(ClusterDoctor.retentionCheck(unauthorized: [], areHoldersCertified: true) == nil)
        let names: [String] = (1...18).map { "r.example/app:\($0)" }
        let check: DoctorCheck? = ClusterDoctor.retentionCheck(unauthorized: names, areHoldersCertified: false)
        #expect(check?.status == .warn && check?.advice == ClusterDoctor.certifyHolder)
        #expect(check?.found.hasSuffix("r.example/app:16 and 2 more") == true)
    }
}

@Suite(.timeLimit(.minutes(5))) struct TrustedHolderTests {
    private let nodes: SeededCluster
    private var image: TestImage { nodes.image }

    init() async throws { nodes = try await SeededCluster(imageSeed: 72) }

    /// Node 0 is a certified holder, and node 2 only has a budget.
    private func run(node number: Int, _ body: (SeededCluster.Node, RetentionService) async throws -> Void) async throws
    {
        func configure(_ settings: inout AgentSettings) throws {
            settings.cluster.retainBytes = number == 1 ? 0 : 64 << 20
            settings.cluster.trustsHolders = true
            settings.cluster.keyedImages = [try #require(RepositoryPattern("\(nodes.origin.host)/test/*"))]
        }
        try await nodes.run(
            node: number, without: AgentFixture.Download.allCases, hasBlobFiles: true, isHolder: number == 0, configure
        ) { try await body($0, try #require($0.agent.images.retention)) }
    }

    /// The member knows the digests of the image's parts, all of which the holder has.
    @Test func onlyACertifiedHolderGetsADescriptionAndAFalseOneOpensNothing() async throws {
        try await run(node: 0) { holder, retention in
            let held: HeldImages = try #require(await retention.holder?.images)
            try await run(node: 1) { worker, _ in
                _ = try await worker.agent.service.prefetch(PrefetchRequest(reference: image.reference)) { _ in }
                #expect(
                    try await worker.agent.service.drain(DrainRequest(hydrate: false)) { _ in }.unretainedImages == 0)
            }
            let kept: RetentionOffer = try #require(await held.offers[image.manifest])
            #expect(kept.isEntrusted == true)
            try await run(node: 2) { member, _ in
                let request = RetentionRequest(entrust: .init(manifest: image.manifest, offset: 0))
                #expect(await retention.answer(request, from: member.cluster.own) == nil)
                #expect(await retention.answer(request, from: holder.cluster.own)?.entrusted != nil)

                let bytes: [UInt8] = try await holder.agent.images.resolver.storedManifest(image.manifest).bytes + [32]
                let reference: Reference = try Reference("\(nodes.origin.host)/test/thief").byDigest(SHA256.hash(bytes))
                let forged = EntrustedImage(repository: reference.name, manifest: bytes, config: [])
                let reply: [UInt8] = try OCIJSON.encode(RetentionReply(entrusted: Data(OCIJSON.encode(forged))))
                member.cluster.retention.handler.withLock { $0 = { _, _ in reply } }
                let offer = RetentionOffer(
                    manifest: forged.digest, reference: reference.canonical, lastUsed: 1, layers: kept.layers)
                await held.take(offer, from: member.cluster.own)
                try #require(await Wait.eventually(.seconds(90)) { await held.obstacle(to: forged.digest) != .copying })
                #expect(await held.entries[forged.digest]?.offer.isEntrusted == true)
                #expect(try await holder.agent.gate.list().map(\.manifest) == [image.manifest])
                #expect(holder.cluster.images.repository(of: forged.digest) == nil)
            }
        }
    }
}

import AgentTelemetry
import Catalogue
import ChunkCore
import FetchScheduling
import Gossip
import Integrity
import Logging
import PeerNetwork
import Synchronization
import Testing

@testable import Cluster

/// The cluster's components on their own, without a server or certificates.
@Suite struct ClusterComponentTests {
    private let view: ClusterView
    private let waiting = WaitingRoom()
    private let key = BlobKey(blob: SHA256.hash([1]), index: SHA256.hash([2]))
    private var id: WireID { WireID.blob(key.blob, index: key.index, key: nil) }

    init() throws {
        let own = try #require(NodeName("own"))
        let metrics = AgentMetrics()
        view = ClusterView(
            try #require(NodeRecord(name: own, boot: 1, incarnation: 1, address: "127.0.0.1:1")), metrics: metrics,
            clusterMetrics: ClusterMetrics(metrics.registry), logger: Logger(label: "test"))
    }

    private var announced: ContentRecord.State? {
        view.state.withLock { $0.index.standings(of: id).first?.record.state }
    }

    @Test func aBlobIsAnnouncedAsItArrivesAndUntilItIsWithdrawn() throws {
        let blobs = SharedBlobs(view, waiting: waiting)
        let layout = BlobLayout(raw: try ChunkIndex(chunks: [(end: 4096, digest: key.blob)]))
        #expect(blobs.begin([0], of: key) == nil)
        blobs.register([id])
        #expect(announced == .registered)
        blobs.table.withLock { $0.share(key, as: id, key: nil, layout: layout) }
        #expect(blobs.begin([0], of: key) == id)
        #expect(blobs.publishChanges() == [id])
        blobs.end(0, of: key, isResident: true)
        #expect(blobs.publishChanges().isEmpty && announced == .complete)
        blobs.withdraw([], and: [key])
        #expect(announced == nil && blobs.begin([0], of: key) == nil)
    }

    @Test func aChangeDuringTheCheckEndsTheWait() async {
        let start = ContinuousClock.now
        let hasWaited = await waiting.wait(for: .chunk(key, 0), atMost: .seconds(60)) {
            waiting.wake(.chunk(key, 0))
            return true
        }
        #expect(hasWaited && ContinuousClock.now - start < .seconds(50))
    }

    @Test func aWaitEndsWithItsTimeOrItsCondition() async {
        let start = ContinuousClock.now
        #expect(await waiting.wait(for: .chunk(key, 0), atMost: .milliseconds(10)) { true })
        #expect(await waiting.wait(for: .chunk(key, 0), atMost: .seconds(60)) { false })
        #expect(ContinuousClock.now - start < .seconds(50))
    }

    @Test func aSearchSkipsASupplierWithoutAnAddress() async throws {
        let peer = try #require(NodeName("peer"))
        view.state.withLock { state in
            state.index.setMember(peer, zone: "", now: .zero)
            _ = state.index.apply(peer, id, version: 1, ContentRecord(.complete), now: .zero)
        }
        var search = PeerSearch(.part, .first, in: id)
        #expect(await view.next(in: &search) == nil)
    }

    @Test func aSlowRequestTimesOut() async {
        let error = await #expect(throws: PeerError.self) {
            // Stands for a peer that never answers.
            try await withPeerTimeout(.milliseconds(10), view.own) { try await Task.sleep(for: .seconds(60)) }
        }
        #expect(error?.code == .timeout)
    }
}

import Catalogue
import ChunkCore
import Concurrency
import ImageState
import Integrity
import LinuxSystem
import OCISpec
import TestSupport
import Testing

@testable import FetchScheduling
@testable import Fetching
@testable import LayerPulls

@Suite("Audits of model files", .timeLimit(.minutes(3))) struct IndexAuditorTests {
    private static let served: String = "what the origin serves"

    /// A request that follows a mismatch, for a file whose index does not describe the origin's bytes.
    private func request(for number: UInt8, of origin: Reference) throws -> SourceRequest {
        let stored = Descriptor("", of: Array(Self.served.utf8))
        let file = FileContent(digest: SHA256.hash([number]), size: stored.size)
        let description = BlobDescription(
            layout: BlobLayout(raw: try ChunkIndex(file: file, states: [])),
            origins: [ImageOrigin(reference: origin, provenAt: 0)], stored: stored, form: .chunks(.raw),
            manifest: file.digest)
        let plan = RangePlan(
            id: 0, blob: BlobID(0), source: .registry, chunks: 0..<1, stored: 0..<file.size, rank: .demand,
            bypassCaches: true, repair: false, wait: .zero)
        return SourceRequest(
            plan: plan, blob: BlobKey(blob: file.layerID, index: file.digest), description: description,
            reference: origin, trace: nil)
    }

    @Test func aStalledRepositoryLeavesAPlaceAndADownload() async throws {
        let registry = try IndexRegistry()
        try Command.run(
            "curl", "-sSf", "-m", "30", "-X", "PUT", "-d", Self.served, "http://\(registry.host)/v2/any/blobs/uploads/1"
        )
        let rig = try IndexRig(registry: registry.host)
        let (stalled, small) = (try Reference("\(registry.host)/stalled:1"), try Reference("\(registry.host)/small:1"))
        let downloads = Monitor<[Reference]>([])
        let (isOver, end) = (Monitor<Bool>(false), Signal())
        let auditor = IndexAuditor(rig.node) { _, origin in
            downloads.withLock { $0.append(origin) }
            await end.wait { isOver.withLock { $0 } }
            return nil
        }
        for number: UInt8 in 1...64 { auditor.note(try request(for: number, of: stalled)) }
        #expect(await Wait.eventually(.seconds(30)) { downloads.withLock { $0 } == [stalled] })
        auditor.note(try request(for: 0, of: small))
        #expect(await Wait.eventually(.seconds(30)) { downloads.withLock { $0 } == [stalled, small] })
        isOver.withLock { $0 = true }
        end.wake()
        withExtendedLifetime((registry, rig)) {}
    }
}

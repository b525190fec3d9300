import Cluster
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Downloads
@testable import PullTestSupport

@Suite(.timeLimit(.minutes(2))) struct SpoolTableTests {
    enum Stage: CaseIterable { case inUse, keptForPeers, dropped }

    @Test(arguments: Stage.allCases) func aSpoolGivesUpItsFileOnAFullDisk(_ stage: Stage) async throws {
        let registry = try RegistryFixture.start()
        let bytes = [UInt8](repeating: 7, count: 1 << 20)
        let image = try await PushedImage.push(to: registry, "app", layers: [bytes])
        try await PullCluster().with(1, registry) { nodes in
            let (table, source) = (nodes[0].spools, nodes[0].source(image.repository))
            let file = try File.memory(name: "spool")
            let spool = table.begin(.keeping, of: image.descriptor(1), key: nil, from: source) { BlobDraft(file) }
            #expect(try await spool.download(from: source).bytes(of: 0) == bytes)
            if stage != .inUse { spool.end() }
            if stage == .dropped { #expect(table.dropUnused()) }
            #expect(try file.size() == UInt64(bytes.count))
            table.budget.setMinFree(percent: 100)
            table.maintain()
            #expect(await Wait.eventually(.seconds(10)) { (try? file.size()) == 0 })
            #expect(spool.isLost)
        }
    }
}

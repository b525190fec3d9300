import PeerNetwork
import PeerTestSupport
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(3))) struct ReportTests {
    @Test func aMissingReportHasAReason() async throws {
        let pki = try await TestAuthority.make()
        let node = try await Node(try await pki.store("b"), supplier: try FakeSupplier(resident: [0]))
        let endpoint = node.endpoint
        let client = PeerClient(store: try await pki.store("a"))
        func failure() async -> String? {
            if case .failure(let failure) = await client.report(of: endpoint) { "\(failure)" } else { nil }
        }
        #expect(await Wait.eventually(.seconds(60)) { await failure() == "invalidResponse" })
        await node.server.stop()
        #expect(await Wait.eventually(.seconds(60)) { await failure() == "unreachable" })
        await client.shutDown()
    }
}

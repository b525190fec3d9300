import HTTPTransfer
import PeerNetwork
import PeerTestSupport
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(1))) struct PreparedCallTests {
    /// The handle has the identity from before the list, so its handshake would accept the peer.
    @Test func aPeerThatIsDeniedAfterACallWasPreparedIsNotCalled() async throws {
        let pki = try await TestAuthority.make()
        let server = try await TestServer(try await pki.store("b"))
        let store = try pki.store(try await pki.files("a", denied: []))
        let client = PeerHTTP(store: store)
        let handle = try client.begin()
        try pki.directory.write("a-denied", "b\n")
        store.tick()
        let error = await #expect(throws: PeerError.self) {
            try await client.perform(.init(.get, "/v1/x"), to: server.endpoint, handle, sink: .collecting(limit: 4096))
        }
        #expect(error?.refusal == .denied)
        await client.shutDown()
        await server.stop()
    }
}

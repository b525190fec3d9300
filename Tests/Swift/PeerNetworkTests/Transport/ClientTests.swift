import ChunkCore
import Glibc
import HTTPTransfer
import PKI
import PeerNetwork
import PeerTestSupport
import Synchronization
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(3))) struct ClientTests {
    let pki: TestAuthority

    init() async throws { pki = try await TestAuthority.make() }

    func call(
        _ client: PeerHTTP, _ endpoint: PeerEndpoint, _ call: PeerHTTP.Call = .patient("/v1/x")
    ) async -> Result<TransferResult, PeerError> {
        do throws(PeerError) {
            return .success(
                try await client.perform(call, to: endpoint, try client.begin(), sink: .collecting(limit: 4096)))
        } catch {
            return .failure(error)
        }
    }

    func refusal(_ result: Result<TransferResult, PeerError>) -> PeerRefusalReason? {
        if case .failure(let error) = result { error.refusal } else { nil }
    }

    @Test func aConnectionMadeForOneNameIsNeverUsedForAnother() async throws {
        let log = EventLog()
        let server = try await TestServer(try await pki.store("b"))
        let client = PeerHTTP(store: try await pki.store("a"), observer: log.observer)
        for _ in 0..<3 { #expect(try await call(client, server.endpoint).get().head.status == 200) }
        #expect(try await call(client, server.endpoint).get().isConnectionReused)
        // The same address, where an idle connection waits, for another name: names that curl might rewrite included.
        for name in ["c", "10.1", "1", "b.node", "bb"] {
            let other = PeerEndpoint(name: try TestAuthority.name(name), address: server.endpoint.address)
            #expect(refusal(await call(client, other)) == .wrongName, "\(name)")
        }
        #expect(log.refusals.filter { $0 == .wrongName }.count == 5)
        #expect(try await call(client, server.endpoint).get().isConnectionReused)
        await client.shutDown()
        await server.stop()
    }

    /// Responds late enough for calls to overlap, and never to `/v1/silent`.
    private struct SlowHandler: PeerRequestHandler {
        func bodyLimit(method: String, target: String) -> Int { 0 }

        func respond(to request: PeerRequest) async -> PeerResponse {
            // The pause stands for a slow or silent peer.
            try? await Task.sleep(for: request.target == "/v1/silent" ? .seconds(5) : .milliseconds(200))
            return await EchoHandler().respond(to: request)
        }
    }

    @Test func aSilentConnectionEndsTheUseOfAllIdleOnes() async throws {
        let server = try await TestServer(try await pki.store("b"), handler: SlowHandler())
        let client = PeerHTTP(store: try await pki.store("a"))
        async let first = call(client, server.endpoint)
        async let second = call(client, server.endpoint)
        async let third = call(client, server.endpoint)
        for result in await [first, second, third] { #expect(try result.get().head.status == 200) }
        var silent = PeerHTTP.Call(.get, "/v1/silent")
        silent.timeouts = PeerHTTP.timeouts(connect: .seconds(30), firstByte: .milliseconds(100))
        await #expect(throws: PeerError.self) {
            try await client.perform(silent, to: server.endpoint, try client.begin(), sink: .collecting(limit: 99))
        }
        #expect(try await !call(client, server.endpoint).get().isConnectionReused)
        #expect(try await call(client, server.endpoint).get().isConnectionReused)
        await client.shutDown()
        await server.stop()
    }

    @Test func aPeerThatReportsStarvationDuringACallKeepsItsConnections() async throws {
        let server = try await TestServer(try await pki.store("b"), handler: SlowHandler())
        // The factor is 1 at the start of the first three calls, and has grown when the third times out.
        let factors = Mutex([1, 1, 1])
        let client = PeerHTTP(
            store: try await pki.store("a"), slowdown: { _ in factors.withLock { $0.popLast() ?? 4 } })
        async let first = call(client, server.endpoint)
        async let second = call(client, server.endpoint)
        for result in await [first, second] { #expect(try result.get().head.status == 200) }
        var silent = PeerHTTP.Call(.get, "/v1/silent")
        silent.timeouts = PeerHTTP.timeouts(connect: .seconds(30), firstByte: .milliseconds(100))
        await #expect(throws: PeerError.self) {
            try await client.perform(silent, to: server.endpoint, try client.begin(), sink: .collecting(limit: 99))
        }
        #expect(try await call(client, server.endpoint).get().isConnectionReused)
        await client.shutDown()
        await server.stop()
    }

    @Test func namesThatLookLikeAddressesWork() async throws {
        let server = try await TestServer(try await pki.store("10.1"))
        let client = PeerHTTP(store: try await pki.store("a"))
        #expect(try await call(client, server.endpoint).get().head.status == 200)
        await client.shutDown()
        await server.stop()
    }

    @Test func aServerOfAnotherClusterIsNotBelieved() async throws {
        let other = try await TestAuthority.make()
        let server = try await TestServer(try await other.store("b"))
        let client = PeerHTTP(store: try await pki.store("a"))
        #expect(refusal(await call(client, server.endpoint)) == .unknownAuthority)
        await client.shutDown()
        await server.stop()
    }

    @Test func aDeniedPeerIsNotCalled() async throws {
        let server = try await TestServer(try await pki.store("b"))
        let files = try await pki.files("a", denied: [])
        let store = try pki.store(files)
        let client = PeerHTTP(store: store)
        #expect(try await call(client, server.endpoint).get().head.status == 200)
        try pki.directory.write("a-denied", "b\n")
        store.tick()
        #expect(refusal(await call(client, server.endpoint)) == .denied)
        await client.shutDown()
        await server.stop()
    }

    @Test func anAddressWhereNobodyShakesHandsIsGivenUpSoon() async throws {
        // Accepts and says nothing: a node that hangs.
        let silent = try PythonServer.start(module: "other_service")
        let address = try #require(PeerAddress("127.0.0.1:\(silent.port)"))
        let client = PeerHTTP(store: try await pki.store("a"))
        let endpoint = PeerEndpoint(name: try TestAuthority.name("b"), address: address)
        // Load only adds time, so the fastest call shows the timeout.
        let isSoon = await Wait.eventually(.seconds(30)) {
            let began = ContinuousClock.now
            switch await call(client, endpoint, PeerHTTP.Call(.get, "/v1/x")) {
            case .success: Issue.record("a silent server answered")
            case .failure(let error): #expect(error.code == .unreachable)
            }
            return ContinuousClock.now - began < .seconds(4)
        }
        #expect(isSoon, "the connect timeout is a second")
        let closed = try #require(PeerAddress("127.0.0.1:\(try Ports.free())"))
        guard
            case .failure(let refused) = await call(
                client, PeerEndpoint(name: try TestAuthority.name("b"), address: closed))
        else {
            Issue.record("a closed port answered")
            return
        }
        #expect(refused.code == .unreachable)
        await client.shutDown()
    }

    @Test func aServerThatAcceptsNoConnectionIsCrowdedAndNotBroken() async throws {
        var limits = PeerServerLimits()
        limits.handshakes = 0
        let full = try await TestServer(try await pki.store("b"), limits: limits)
        // Answers, but not with TLS.
        let stranger = try PythonServer.start(module: "other_service", arguments: ["220 some other service"])
        let client = PeerHTTP(store: try await pki.store("a"))
        func code(_ address: PeerAddress) async throws -> PeerError.Code? {
            let endpoint = PeerEndpoint(name: try TestAuthority.name("b"), address: address)
            if case .failure(let error) = await call(client, endpoint) { return error.code }
            return nil
        }
        for _ in 0..<5 { #expect(try await code(full.endpoint.address) == .peerOverloaded) }
        let address = try #require(PeerAddress("127.0.0.1:\(stranger.port)"))
        #expect(try await code(address) == .handshake)
        await client.shutDown()
        await full.stop()
    }

    @Test func withoutAnIdentityNothingIsCalled() async throws {
        let store = IdentityStore(
            files: IdentityFiles(bundle: "/nonexistent", certificate: "/nonexistent", key: "/nonexistent"),
            trustDomain: pki.trustDomain)
        let client = PeerHTTP(store: store)
        #expect(throws: PeerError.self) { _ = try client.begin() }
    }

    @Test func certificatesChangeUnderLoadWithoutAFailedCall() async throws {
        let serverFiles = try await pki.files("server", into: "s")
        let clientFiles = try await pki.files("client", into: "c")
        let serverStore = try pki.store(serverFiles)
        let clientStore = try pki.store(clientFiles)
        let log = EventLog()
        let server = try await TestServer(serverStore, observer: log.observer)
        let client = PeerHTTP(store: clientStore)
        let isDone = Flag()
        let load = (0..<4).map { _ in
            Task<(calls: Int, failures: [String]), Never> {
                var calls = 0
                var failures: [String] = []
                // The minimum keeps the total independent of the machine's speed.
                while !isDone.isSet || calls < 30 {
                    calls += 1
                    if case .failure(let error) = await self.call(client, server.endpoint) {
                        failures.append(error.description)
                    }
                }
                return (calls, failures)
            }
        }
        for round in 0..<6 {
            for (node, directory, store) in [("server", "s", serverStore), ("client", "c", clientStore)] {
                let next = try await pki.files(node, into: "\(directory)\(round)")
                let certificate = TestAuthority.read(next.certificate)
                for part in [certificate.count / 3, certificate.count] {
                    try pki.directory.write("\(directory)/\(node).crt", certificate.prefix(part))
                    store.tick()
                }
                try pki.directory.write("\(directory)/\(node).key", TestAuthority.read(next.key))
                store.tick()
            }
            let before = log.connected.count
            // The client's old connections are closed: new ones come.
            #expect(await Wait.eventually(.seconds(20)) { log.connected.count > before })
        }
        isDone.set()
        var calls = 0
        for task in load {
            let outcome = await task.value
            calls += outcome.calls
            #expect(outcome.failures.isEmpty, "\(outcome.failures.prefix(3))")
        }
        #expect(calls > 100)
        #expect(clientStore.current?.generation == 7)
        #expect(serverStore.current?.generation == 7)
        await client.shutDown()
        await server.stop()
    }

    @Test func anAuthorityChangesWithoutAnOutage() async throws {
        let old = pki
        let new = try await TestAuthority.make()
        let both = TestAuthority.read(old.authority.bundle) + TestAuthority.read(new.authority.bundle)
        // Every node first trusts both, then gets a certificate of the new one, then trusts the new one alone.
        var serverFiles = try await old.files("server")
        serverFiles.bundle = try old.directory.write("server-bundle", TestAuthority.read(old.authority.bundle))
        var clientFiles = try await old.files("client")
        clientFiles.bundle = try old.directory.write("client-bundle", TestAuthority.read(old.authority.bundle))
        let serverStore = try old.store(serverFiles)
        let clientStore = try old.store(clientFiles)
        let log = EventLog()
        let server = try await TestServer(serverStore, observer: log.observer)
        let client = PeerHTTP(store: clientStore)
        func step(_ change: () throws -> Void) async throws {
            try change()
            serverStore.tick()
            clientStore.tick()
            #expect(serverStore.failure == nil)
            #expect(clientStore.failure == nil)
            #expect(try await call(client, server.endpoint).get().head.status == 200)
        }
        try await step {}
        try await step {
            try old.directory.write("server-bundle", both)
            try old.directory.write("client-bundle", both)
        }
        let clientNext = try await new.files("client")
        try await step {
            try old.directory.write("client/client.key", TestAuthority.read(clientNext.key))
            try old.directory.write("client/client.crt", TestAuthority.read(clientNext.certificate))
        }
        let serverNext = try await new.files("server")
        try await step {
            try old.directory.write("server/server.key", TestAuthority.read(serverNext.key))
            try old.directory.write("server/server.crt", TestAuthority.read(serverNext.certificate))
        }
        // A node that kept its old certificate is cut off when the old authority goes, in the middle of a connection.
        var staleFiles = try await old.files("stale")
        staleFiles.bundle = try old.directory.write("stale-bundle", both)
        let stale = PeerHTTP(store: try old.store(staleFiles))
        #expect(try await call(stale, server.endpoint).get().head.status == 200)
        try await step {
            try old.directory.write("server-bundle", TestAuthority.read(new.authority.bundle))
            try old.directory.write("client-bundle", TestAuthority.read(new.authority.bundle))
        }
        #expect(await Wait.eventually(.seconds(20)) { log.disconnected.contains { $0.text == "stale" } })
        #expect(log.refusals.contains(.unknownAuthority))
        await client.shutDown()
        await stale.shutDown()
        await server.stop()
    }
}

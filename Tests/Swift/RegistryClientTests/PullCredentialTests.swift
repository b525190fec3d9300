import ChunkCore
import LinuxSystem
import OCISpec
import Synchronization
import TestSupport
import Testing

@testable import RegistryClient

@Suite("Credentials from pulls", .serialized, .timeLimit(.minutes(2))) struct PullCredentialTests {
    let directory: TemporaryDirectory
    var file: String { directory.path + "/pull-credentials.json" }

    init() throws { directory = try TemporaryDirectory() }

    private func store(_ storage: PullCredentialStore.Storage = .disk) -> PullCredentialStore {
        PullCredentialStore(storage, directory: directory.path)
    }

    private func configuration(
        _ server: FakeRegistry, own: RegistryCredential? = nil, storage: PullCredentialStore.Storage = .disk
    ) -> RegistryConfiguration {
        var configuration: RegistryConfiguration = RegistryConfiguration(
            hosts: [server.host: HostConfiguration(usesPlainHTTP: true, credential: own)])
        configuration.pullCredentials = store(storage)
        configuration.visibility = ImageVisibility(directory: directory.path)
        return configuration
    }

    @Test("only disk keeps them over a restart, in a file for the owner alone") func storage() async throws {
        let image: Reference = try Reference("r.example/app")
        await store().store(.user("one"), for: image)
        #expect(try ProcessFixture.run(["stat", "--format=%a", file]).hasPrefix("600"))
        #expect(await store().credentials(for: image.name) == [.user("one")])
        for storage in [PullCredentialStore.Storage.memory, .off] {
            await store().store(.user("one"), for: image)
            let other: PullCredentialStore = store(storage)
            await other.store(.user("two"), for: image)
            #expect(await other.credentials(for: image.name) == (storage == .memory ? [.user("two")] : []))
            #expect(try Directory.names(directory.path) == [])
        }
    }

    @Test("those of a volume go when its incomplete model is no longer in use") func volumes() async throws {
        let (store, name) = (store(), "r.example/a")
        await store.store(.user("admin"), for: try Reference(name), now: 1000)
        await store.store(.user("pod"), for: try Reference(name), isOfVolume: true, now: 1000)
        await store.keep(only: [name], inUse: [], now: 1001)
        await store.keep(only: [name], inUse: [name], now: 9000)
        #expect(await store.credentials(for: name) == [.user("pod"), .user("admin")])
        await self.store().keep(only: [name], inUse: [], now: 9000)
        #expect(await self.store().credentials(for: name) == [.user("admin")])
    }

    @Test("they are deleted after the grace period, unless an image needs them") func deletion() async throws {
        let store: PullCredentialStore = store()
        #expect(await !store.isCheckDue())
        for name in ["a", "b"] { await store.store(.user(name), for: try Reference("r.example/" + name), now: 1000) }
        #expect(await store.isCheckDue())
        #expect(await !store.isCheckDue())
        await store.keep(only: [], now: 999 + PullCredentialStore.gracePeriod)
        #expect(await store.credentials(for: "r.example/b") == [.user("b")])
        await store.keep(only: ["r.example/a"], now: 1000 + PullCredentialStore.gracePeriod)
        #expect(await self.store().credentials(for: "r.example/a") == [.user("a")])
        #expect(await self.store().credentials(for: "r.example/b") == [])
        await store.keep(only: [], now: 1000 + PullCredentialStore.gracePeriod)
        #expect(try Directory.names(directory.path) == [])
    }

    @Test("the store is bounded, and new repositories do not displace needed ones") func limits() async throws {
        let store: PullCredentialStore = store(.memory)
        for password in ["1", "2", "3", "4", "5", "3"] {
            await store.store(.user(password), for: try Reference("r.example/needed"), now: 0)
        }
        await store.keep(only: ["r.example/needed"], now: 0)
        for number in 1...PullCredentialStore.maxRepositories {
            await store.store(.user("x"), for: try Reference("r.example/a\(number)"), now: Double(number))
        }
        #expect(await store.credentials(for: "r.example/needed") == ["3", "5", "4", "2"].map(RegistryCredential.user))
        #expect(await store.credentials(for: "r.example/a1") == [])
        #expect(await store.credentials(for: "r.example/a2") == [.user("x")])
    }

    @Test("no pull displaces a pinned one, and a pull that finds no room is told so") func pins() async throws {
        let (image, limit) = (try Reference("r.example/app@\(FakeRegistry.digest)"), PullCredentialStore.maxPinned)
        let store = store(.memory)
        for job in 0..<limit + 9 {
            #expect(await store.pin(.user("\(job)"), for: image, now: Double(job)) == (job < limit))
        }
        #expect(store.repositoriesWithUnpinnedPulls(since: Double(limit)) == [image.name])
        for number in 1...PullCredentialStore.maxRepositories {
            await store.store(.user("x"), for: try Reference("r.example/a\(number)"), now: 100)
        }
        func users(_ jobs: Range<Int>) -> [RegistryCredential] { jobs.reversed().map { .user("\($0)") } }
        #expect(await store.credentials(for: image.name) == users(limit + 5..<limit + 9) + users(0..<limit))
        await store.release(store.pins().filter { $0.pulledAt > 0 })
        #expect(await store.credentials(for: image.name) == users(limit + 5..<limit + 9) + users(0..<1))
        #expect(await store.pin(.user("next"), for: image))
    }

    @Test("pins survive a restart, beside the credentials of earlier releases") func storedPins() async throws {
        let image = try Reference("r.example/app@\(FakeRegistry.digest)")
        try directory.write(
            "pull-credentials.json",
            #"{"r.example/app":{"credentials":[{"username":"old","password":"p"}],"pulledAt":1}}"#)
        #expect(await store().pin(.user("first"), for: image))
        for job in 1...5 { await store().store(.user("\(job)"), for: image) }
        let expected = ["5", "4", "3", "2", "first"].map(RegistryCredential.user)
        #expect(await store().credentials(for: image.name) == expected + [.password(username: "old", password: "p")])
        #expect(await !store().pin(.user(String(repeating: "x", count: 9000)), for: image))
    }

    @Test("a damaged file is replaced at the next pull") func damage() async throws {
        let image: Reference = try Reference("r.example/app")
        await store().store(.user("one"), for: image)
        var damaged: [[UInt8]] = []
        forEachMutation(of: TemporaryDirectory.text(of: file), count: 100) { damaged.append($0) }
        for bytes in damaged {
            try directory.write("pull-credentials.json", bytes)
            await store().store(.user("two"), for: image)
            #expect(await store().credentials(for: image.name).first == .user("two"))
        }
    }

    @Test("they are used for their repository only, and never for another process") func scope() async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "one")
        var configuration: RegistryConfiguration = configuration(server)
        await configuration.pullCredentials?.store(.user("one"), for: try Reference("\(server.host)/app"))
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(server.host)/app") == nil)
            for other in ["other", "app/below"] {
                #expect(try await client.readError("\(server.host)/\(other)")?.code == .unauthorized)
            }
            let caller: RegistryClient = RegistryClient(client, showing: .given(nil, registry: server.host))
            #expect(try await caller.readError("\(server.host)/app")?.code == .unauthorized)
            #expect(try await client.examine(registry: server.host).map { try $0.answer.get().login } == [.fromKubelet])
        }
        configuration.servesOthers = true
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(server.host)/app")?.code == .unauthorized)
        }
        #expect(server.count("password=one") == 1)
    }

    @Test("refused ones give way to older ones and then to configured ones", arguments: ["401", "403", "token"])
    func fallback(refusal: String) async throws {
        let server: FakeRegistry = try FakeRegistry()
        func accept(_ passwords: String...) throws {
            try server.accept(
                passwords, otherwise: Int(refusal) ?? 401,
                realm: Int(refusal) == nil ? "http://\(server.host)/token" : "-")
        }
        let name: String = "\(server.host)/app"
        try await RegistryClient.with(configuration(server, own: .user("own"))) {
            (client: RegistryClient) async throws in
            for password in ["older", "newer"] {
                await client.pullCredentials?.store(.user(password), for: try Reference(name))
            }
            for password in ["newer", "older", "own"] {
                try accept(password)
                #expect(try await client.readError(name) == nil)
                #expect(server.requests.last?.contains("password=\(password)") == true)
            }
            try accept()
            let error: RegistryError = try #require(try await client.readError(name))
            #expect(error.code == .unauthorized && error.mayPass, "\(error)")
            #expect(!error.message.contains("newer") && !error.message.contains("older"))
        }
    }

    @Test("the pause after a refusal grows, and concurrent refusals count once") func pauses() {
        var history: CredentialHistory = CredentialHistory()
        let key: CredentialHistory.Key = CredentialHistory.Key(endpoint: "r", repository: "r/a", credential: .user("a"))
        var now: ContinuousClock.Instant = .now
        history.accept(key)
        for pause in [2, 6, 18, 54, 162, 300] {
            #expect(!history.isExhausted(key))
            let firsts: [Bool] = (0..<2).map { _ in history.refuse(key, isForbidden: false, now: now) }
            #expect(firsts == [pause == 2, false])
            #expect(history.standing(of: key, now: now + .seconds(pause - 1)) == .suspended)
            now += .seconds(pause)
            #expect(history.standing(of: key, now: now) == .usable)
        }
        #expect(history.isExhausted(key))
    }

    @Test("a configured password that gets a 403 is read again") func forbidden() async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "one")
        var configuration: RegistryConfiguration = RegistryConfiguration(
            hosts: [server.host: HostConfiguration(usesPlainHTTP: true)])
        configuration.hosts[server.host]?.passwordFile = PasswordFile(
            username: "u", path: try directory.write("password", "one"))
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(server.host)/app") == nil)
            try server.accept(["two"], otherwise: 403)
            #expect(try await client.readError("\(server.host)/app")?.mayPass == true)
            try directory.write("password", "two")
            #expect(try await client.readError("\(server.host)/app") == nil)
        }
    }

    @Test("a password that replaced a refused one at a token server is waited for") func replaced() async throws {
        let server = try FakeRegistry()
        let realm = "http://\(server.host)/token"
        var configuration = RegistryConfiguration(hosts: [server.host: HostConfiguration(usesPlainHTTP: true)])
        configuration.hosts[server.host]?.passwordFile = PasswordFile(
            username: "u", path: try directory.write("password", "one"))
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            for password in ["one", "two"] {
                try server.accept([password], otherwise: 401, realm: realm)
                try directory.write("password", password)
                #expect(try await client.readError("\(server.host)/app") == nil)
            }
            try server.accept([], otherwise: 401, realm: realm)
            #expect(try await client.readError("\(server.host)/app")?.mayPass == true)
        }
    }

    @Test("an image is public only if the registry serves it anonymously, whatever credentials a node has")
    func visibility() async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "one")
        let images: [Reference] = try ["private", "public", "unknown"].map {
            try Reference("\(server.host)/\($0)@\(FakeRegistry.digest)")
        }
        try await RegistryClient.with(configuration(server)) { (client: RegistryClient) async throws in
            #expect(await !client.isAnonymous(images[0]))
            try server.accept(["one", "none"])
            await client.pullCredentials?.store(.user("one"), for: images[1])
            #expect(await client.isAnonymous(images[1]))
            #expect(server.count("password=one") == 0)
            server.stop()
            #expect(await !client.isAnonymous(images[2]))
        }
        // After a restart without the registry, the credentials and the setting.
        try await RegistryClient.with(configuration(server, storage: .off)) { (client: RegistryClient) async throws in
            for image in images { #expect(await client.isAnonymous(image) == (image == images[1])) }
        }
    }

    @Test(arguments: [false, true]) func theRegistryMustConfirmAnOfferAsPublic(isOpen: Bool) async throws {
        let server = try FakeRegistry(accepting: "own", isOpen ? "none" : "other")
        let image = try Reference("\(server.host)/app@\(FakeRegistry.digest)")
        let digest = try #require(image.digest)
        try await RegistryClient.with(configuration(server, own: .user("own"), storage: .off)) { client in
            #expect(await client.isAnonymous(image) == false)
            client.visibility?.offeredAsPublic.withLock { $0[digest] = image.name }
            #expect(await client.isAnonymous(image) == isOpen)
        }
    }

    @Test("a private image stays private when its configured credentials are removed") func removed() async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "own")
        let image: Reference = try Reference("\(server.host)/app@\(FakeRegistry.digest)")
        for own in [RegistryCredential.user("own"), nil] {
            try await RegistryClient.with(configuration(server, own: own, storage: .off)) {
                (client: RegistryClient) async throws in
                #expect(await !client.isAnonymous(image))
            }
        }
    }
}

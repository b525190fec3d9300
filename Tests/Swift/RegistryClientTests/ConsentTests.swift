import ChunkCore
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite("Only the registry decides what is public", .timeLimit(.minutes(2))) struct ConsentTests {
    let directory: TemporaryDirectory
    let registry: FakeRegistry
    /// It serves everything to anyone.
    let mirror: FakeRegistry
    let image: Reference

    init() throws {
        directory = try TemporaryDirectory()
        registry = try FakeRegistry(accepting: "one")
        mirror = try FakeRegistry(accepting: "none")
        image = try Reference("\(registry.host)/app@\(FakeRegistry.digest)")
    }

    private var configuration: RegistryConfiguration {
        var configuration = RegistryConfiguration(
            hosts: [registry.host: HostConfiguration(usesPlainHTTP: true, mirrors: ["http://" + mirror.host])])
        configuration.visibility = ImageVisibility(directory: directory.path)
        return configuration
    }

    @Test(arguments: [false, true]) func aMirrorDoesNotMakeAnImagePublic(isPublic: Bool) async throws {
        if isPublic { try registry.accept(["none"]) }
        try await RegistryClient.with(configuration) { client in
            _ = try await client.manifest(image)
            #expect(registry.requests.isEmpty)
            #expect(await client.isAnonymous(image) == isPublic)
        }
    }

    @Test func anImageOfAnUnreachableRegistryIsPrivate() async throws {
        registry.stop()
        try await RegistryClient.with(configuration) { client in
            #expect(await client.consent(to: image) == .unknown)
            #expect(client.visibility?.silent.advice(on: registry.host) == .skip)
            #expect(await !client.isAnonymous(image))
        }
    }

    @Test func noPullWaitsAgainForASilentRegistry() {
        let silent = SilentRegistries()
        let now = ContinuousClock.now
        silent.note("r", isSilent: true, now: now)
        let advice = [59, 60, 61, 120].map { silent.advice(on: "r", now: now + .seconds($0)) }
        #expect(advice == [.skip, .askInBackground, .skip, .askInBackground])
        silent.note("r", isSilent: false)
        #expect(silent.advice(on: "r") == .ask)
    }

    @Test(arguments: [false, true]) func theVerdictsOfEarlierReleasesAreCheckedAgain(isPublic: Bool) async throws {
        if isPublic { try registry.accept(["none"]) }
        let record = #"{"verdict": "anonymous", "notedAt": 1}"#
        let model = "hf://org/model@\(FakeRegistry.digest)"
        try directory.write("visibility.json", #"{"\#(image)": \#(record), "\#(model)": \#(record)}"#)
        try await RegistryClient.with(configuration) { #expect(await $0.isAnonymous(image) == isPublic) }
        registry.stop()
        try await RegistryClient.with(configuration) { #expect(await $0.isAnonymous(image) == isPublic) }
        #expect(await VisibilityFile(directory: directory.path).verdict(on: model) == .anonymous)
    }

    @Test func theTokensOfJobsDoNotDisplaceAnotherUsersPassword() async throws {
        let store = PullCredentialStore(.memory, directory: directory.path)
        let lasting = RegistryCredential.password(username: "robot", password: "p")
        await store.store(lasting, for: image)
        for job in 0..<40 { await store.store(.user("\(job)"), for: image) }
        #expect(await store.credentials(for: image.name) == ["39", "38", "37", "36"].map { .user($0) } + [lasting])
        for user in 0..<40 { await store.store(.password(username: "\(user)", password: "p"), for: image) }
        #expect(await store.credentials(for: image.name).count == PullCredentialStore.maxPerRepository)
    }
}

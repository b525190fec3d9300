import ControlAPI
import LinuxSystem
import OCISpec
@testable import RegistryClient
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport

/// Settings that change without a restart, in an agent in this process.
@Suite("A new configuration", .timeLimit(.minutes(2)))
struct ReloadTests {
    @Test("registries, limits and quota hold at once")
    func holds() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 1)
        let image = try await TestImage.push(
            random.compressibleBytes(1 << 20), to: "\(fixture.host)/test/reload:1", compressed: false,
            host: fixture.host)
        let old = fixture.settings { $0.limits.downloadBytesPerSecond = 8 << 20 }
        try await fixture.run(old) { agent in
            func take(_ registry: HostConfiguration, _ change: (inout AgentSettings) -> Void) async {
                var new = old
                change(&new)
                let configuration = RegistryConfiguration(
                    hosts: [fixture.host: registry], retry: RetryPolicy(maxAttempts: 1))
                await agent.reload(.init(settings: new, registry: configuration), from: old)
            }
            // A call's limit that the file does not speak of stays.
            var call = LimitsRequest()
            call.downloadBytesPerSecond = 16 << 20
            _ = try await agent.service.limits(call)
            await take(HostConfiguration()) {
                $0.limits.registryBytesPerSecond = 4 << 20
                $0.quota.highWaterBytes = 5 << 20
            }
            let limits = try await agent.service.limits(LimitsRequest())
            #expect(limits.registryBytesPerSecond == 4 << 20 && limits.downloadBytesPerSecond == 16 << 20)
            #expect(try await agent.service.stat().quotaBytes == 5 << 20)
            // The registry is asked by TLS now, which it does not speak.
            let refused = await #expect(throws: ControlError.self) {
                try await agent.service.mount(MountRequest(reference: image.reference))
            }
            #expect(refused?.message.contains("does not speak TLS") == true, "\(refused?.message ?? "")")
            await take(HostConfiguration(usesPlainHTTP: true)) { _ in }
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
        }
    }

    @Test("the rest of mounted images is fetched once that is allowed")
    func hydration() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 2)
        let image = try await TestImage.push(
            random.compressibleBytes(2 << 20), to: "\(fixture.host)/test/rest:1", compressed: false,
            host: fixture.host)
        let old = fixture.settings(without: [.hydration])
        try await fixture.run(old) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            var new = old
            new.hydrate.enabled = true
            new.hydrate.delay = .zero
            let registry = RegistryConfiguration(hosts: [fixture.host: HostConfiguration(usesPlainHTTP: true)])
            await agent.reload(.init(settings: new, registry: registry), from: old)
            let isComplete = await Wait.eventually(.seconds(30)) {
                let blob = (try? await agent.service.images())?.images.first?.blobs.first
                return blob.map { $0.residentChunks == $0.chunks } ?? false
            }
            #expect(isComplete)
        }
    }

    @Test("images of chosen repositories are fetched as a whole at once, and no others")
    func whole() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 3)
        var images: [TestImage] = []
        for name in ["batch", "other"] {
            images.append(
                try await TestImage.push(
                    random.compressibleBytes(2 << 20), to: "\(fixture.host)/test/\(name):1", compressed: false,
                    host: fixture.host))
        }
        let pattern = try #require(RepositoryPattern("\(fixture.host)/test/batch"))
        let settings = fixture.settings(without: [.hydration]) { $0.hydrate.wholeImages = [pattern] }
        try await fixture.run(settings) { agent in
            for image in images.reversed() {
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
            }
            func isComplete(_ image: TestImage) async -> Bool {
                let found = (try? await agent.service.images())?.images.first { $0.manifestDigest == image.manifest }
                return found?.blobs.allSatisfy { $0.residentChunks == $0.chunks } ?? false
            }
            #expect(await Wait.eventually(.seconds(30)) { await isComplete(images[0]) })
            #expect(await !isComplete(images[1]))
        }
    }

    @Test("the doctor says of each registry how it is reached and what becomes of its login")
    func doctor() async throws {
        let fixture = try AgentFixture()
        let locked = try RegistryFixture.start(auth: .password)
        let gone = "127.0.0.1:\(try Ports.free())"
        let old = fixture.settings()
        try await fixture.run(old) { agent in
            func checks(password: String) async throws -> [String: DoctorCheck] {
                let login = RegistryCredential.password(username: "u", password: password)
                let registry = RegistryConfiguration(
                    hosts: [
                        fixture.host: HostConfiguration(usesPlainHTTP: true),
                        locked.host: HostConfiguration(usesPlainHTTP: true, credential: login),
                        gone: HostConfiguration(usesPlainHTTP: true),
                    ])
                await agent.reload(.init(settings: old, registry: registry), from: old)
                let checks = try await agent.service.doctor().checks.filter { $0.name.hasPrefix("registry ") }
                return Dictionary(uniqueKeysWithValues: checks.map { ($0.name, $0) })
            }
            let right = try await checks(password: "p")
            #expect(right["registry \(fixture.host)"]?.found == "answers (plain HTTP), requires no credentials")
            let accepted = right["registry \(locked.host)"]
            #expect(accepted?.status == .ok && accepted?.found.contains("accepts the password of u from") == true)
            let silent = right["registry \(gone)"]
            #expect(silent?.status == .fail && silent?.advice.contains("start the registry") == true)
            let wrong = try await checks(password: "x")["registry \(locked.host)"]
            #expect(wrong?.status == .fail && wrong?.found.contains("rejects the password of u") == true)
            #expect(wrong?.advice.contains("docs/use/registries.md") == true)
        }
    }
}

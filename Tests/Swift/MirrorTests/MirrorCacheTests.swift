import ChunkCore
import HTTPTransfer
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Mirror
@testable import PullTestSupport

@Suite("The mirror and the headers of hosts.toml", .timeLimit(.minutes(3))) struct MirrorCacheTests {
    private static let key = String(repeating: "k", count: 32)
    private static let header = "header = {Authorization = '\(MirrorRig.good)'}"

    let directory: TemporaryDirectory
    /// It needs the password `u:p`.
    let locked: RegistryFixture
    let image: PushedImage

    init() async throws {
        directory = try TemporaryDirectory(prefix: "chunkd-mirror")
        locked = try RegistryFixture.start(auth: .password)
        image = try await PushedImage.push(
            to: locked, "app", layers: [100_000], credential: .password(username: "u", password: "p"))
    }

    /// Runs a mirror for a registry, whose hosts.toml has this text around the mirror's table.
    private func with(
        _ registry: String, server: String, hosts: String = "", key: String = Self.key,
        _ body: (MirrorRig) async throws -> Void
    ) async throws {
        try directory.write(
            "hosts/\(registry)/hosts.toml",
            "\(server)\n[host.'http://127.0.0.1:471']\nheader = {X-Chunkd-Key = '\(key)'}\n\(hosts)\n")
        let rig = try await MirrorRig(
            registry, directory: directory.path + "/m",
            configure: { configuration in
                configuration.routes = HostRoutes(path: directory.path + "/hosts")
                configuration.mirrorPort = 471
                configuration.visibility = ImageVisibility(directory: directory.path)
            })
        do { try await body(rig) } catch { Issue.record(error) }
        try await rig.stop()
    }

    /// The statuses for the manifest and the layer, for a caller that has said that it has no credentials.
    private func pull(from registry: String, _ rig: MirrorRig, key: String?) async throws -> [Int] {
        var statuses: [Int] = []
        for path in ["manifests/\(image.manifest)", "blobs/\(image.digests[1])"] {
            let result: TransferResult = try await rig.ask(
                "/v2/app/\(path)?ns=\(registry)", authorization: MirrorToken.noCredentials,
                headers: key.map { [(name: "X-Chunkd-Key", value: $0)] } ?? [])
            statuses.append(result.head.status)
        }
        return statuses
    }

    private func verdict(at registry: String, _ rig: MirrorRig) async throws -> ImageVisibility.Verdict? {
        let client: RegistryClient = rig.endpoint.service.dependencies.accesses.access(registry, showing: nil).client
        return await client.visibility?.verdict(on: try Reference("\(registry)/app@\(image.manifest)"))
    }

    @Test func onlyTheHostsKeyOpensACacheWithAPassword() async throws {
        let origin: RegistryFixture = try RegistryFixture.start()
        _ = try await PushedImage.push(to: origin, "app", layers: [100_000])
        let hosts: String = "[host.'http://\(locked.host)']\n\(Self.header)"
        try await with(origin.host, server: "server = 'http://\(origin.host)'", hosts: hosts) {
            (rig: MirrorRig) async throws in
            #expect(try await pull(from: origin.host, rig, key: Self.key) == [200, 200])
            #expect(try await verdict(at: origin.host, rig) == .anonymous)
            for key in [nil, "", Self.key + "k"] {
                #expect(try await pull(from: origin.host, rig, key: key) == [401, 401])
            }
        }
        #expect(!origin.log.contains("\"GET /v2/app/"))
    }

    @Test func theNodesHeaderDoesNotMakeAnImagePublic() async throws {
        try await with(locked.host, server: "server = 'http://\(locked.host)'\n\(Self.header)") {
            (rig: MirrorRig) async throws in
            #expect(try await pull(from: locked.host, rig, key: Self.key) == [200, 200])
            #expect(try await verdict(at: locked.host, rig) == .restricted)
            #expect(try await pull(from: locked.host, rig, key: nil) == [401, 401])
        }
    }

    @Test func aShortKeyIsIgnored() async throws {
        try await with(locked.host, server: "server = 'http://\(locked.host)'\n\(Self.header)", key: "k") {
            (rig: MirrorRig) async throws in
            let statuses: [Int] = try await pull(from: locked.host, rig, key: "k")
            #expect(statuses == [401, 401])
        }
    }
}

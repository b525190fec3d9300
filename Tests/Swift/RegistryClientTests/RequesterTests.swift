import ChunkCore
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite("Requests to registries with credentials or a selection") struct RequesterTests {
    func client(_ registry: FakeRegistry, password: String? = nil) -> RegistryClient {
        let host = HostConfiguration(usesPlainHTTP: true, credential: password.map(RegistryCredential.user))
        var configuration = RegistryConfiguration(hosts: [registry.host: host])
        configuration.requestCredentials = PullCredentialStore(.disk, directory: registry.directory.path)
        configuration.visibility = ImageVisibility(directory: registry.directory.path)
        return RegistryClient(configuration: configuration)
    }

    @Test func anExclusiveRequestGetsNothingFromTheNode() async throws {
        let registry = try FakeRegistry(accepting: "node")
        defer { registry.stop() }
        let (client, name) = (client(registry, password: "node"), registry.host + "/a")
        try await client.model(name)
        var request = RequestCredentials(isExclusive: true)
        #expect(await client.refusal(name, as: request).contains("requires credentials"))
        let read = try await client.acting(for: Requester(request, for: try Reference(name))).readError(name)
        #expect(read?.code == .unauthorized)
        // Running the helper would fail with another message.
        request.dockerConfig = #"{"credsStore":"chunkd-test-missing"}"#
        #expect(await client.refusal(name, as: request).contains("requires credentials"))
        request.dockerConfig = "{"
        #expect(await client.refusal(name, as: request).contains("not a docker config"))
        #expect(registry.count("password=node") == 1)
    }

    @Test(arguments: [true, false]) func keptCredentialsReadOnlyThatRepositorysBlobs(isExclusive: Bool) async throws {
        let registry = try FakeRegistry(accepting: "pod")
        defer { registry.stop() }
        let name = registry.host + "/a"
        let config = #"{"auths":{"\#(registry.host)":{"username":"u","password":"pod"}}}"#
        try await client(registry).model(name, as: RequestCredentials(dockerConfig: config, isExclusive: isExclusive))
        let restarted = client(registry)
        #expect(try await restarted.readError(name) == nil)
        #expect(try await restarted.readError(registry.host + "/b")?.code == .unauthorized)
        #expect(await restarted.refusal(name).contains("requires credentials"))
        #expect(await !restarted.isAnonymous(try Reference("\(name)@\(FakeRegistry.digest)")))
    }

    @Test(arguments: [nil, "wrong", "pod"] as [String?])
    func theNodeItselfGetsNothingFromItsPods(password: String?) async throws {
        let registry = try FakeRegistry(accepting: "pod")
        defer { registry.stop() }
        let (client, name) = (client(registry, password: password), registry.host + "/a")
        let image = try Reference("\(name)@\(FakeRegistry.digest)")
        var configuration: RegistryConfiguration = client.configuration
        configuration.pullCredentials = PullCredentialStore(.memory, directory: registry.directory.path + "/pulls")
        client.reconfigure(configuration)
        await configuration.pullCredentials?.store(.user("pod"), for: image)
        await configuration.requestCredentials?.store(.user("pod"), for: image)
        try await client.model(name)
        #expect(try await client.readError(name) == nil)

        let node: RegistryClient = client.acting(for: Requester(nodeFor: image))
        let manifest: FetchedManifest? = try? await node.manifest(Reference(name))
        #expect((manifest != nil) == (password == "pod"))
        let refused: Int = registry.count("password=wrong")
        let read = try await client.acting(for: Requester(nodeFor: image)).readError(name)
        #expect(read?.code == (password == "pod" ? nil : .unauthorized))
        #expect(registry.count("password=wrong") == refused)
        #expect(try await client.readError(name) == nil)
    }

    @Test func anOpenManifestDoesNotMakeProtectedFilesPublic() async throws {
        let registry = try FakeRegistry(accepting: "pod", "manifests")
        defer { registry.stop() }
        let (client, reference) = (client(registry), try Reference(registry.host + "/a:1?include=*.bin"))
        let file = FileList.File(path: "a.bin", size: 4, digest: SHA256.hash(Array("good".utf8)))
        try registry.directory.write("manifest", try FileList(files: [file]).canonicalManifest())
        let request = RequestCredentials(username: "u", password: "pod", isExclusive: true)
        let model = try await client.model("\(reference)", as: request)
        #expect(await !client.isAnonymous(reference.byDigest(model.descriptor.digest)))
    }

    @Test(arguments: ["none", "pod"]) func aSelectionIsAsPublicAsItsArtifact(password: String) async throws {
        let registry = try FakeRegistry(accepting: password)
        defer { registry.stop() }
        let client = client(registry)
        let reference = try Reference(registry.host + "/a:1?exclude=*.bin")
        let request = RequestCredentials(username: "u", password: "pod\n", isExclusive: true)
        #expect(await client.refusal("\(reference)", as: request).contains("only to models"))
        let files = ["a.bin", "b.gguf"].map { FileList.File(path: $0, size: 4, digest: SHA256.hash(Array($0.utf8))) }
        let published = try FileList(files: files).canonicalManifest()
        try registry.directory.write("manifest", published)
        let selected = try await client.model("\(reference)", as: request)
        #expect(try FileList(manifest: selected.bytes).files == [files[1]])
        #expect(await client.isAnonymous(reference.byDigest(selected.descriptor.digest)) == (password == "none"))
        let manifest = try OCIJSON.decode(Manifest.self, from: selected.bytes)
        let pinned = reference.pinned(to: selected.descriptor.digest, manifest: manifest)
        #expect(pinned.digest == SHA256.hash(published))
        #expect(try await client.model("\(pinned)", as: request).bytes == selected.bytes)
        try registry.directory.write("manifest", selected.bytes)
        #expect(await client.refusal(reference.name, as: request).contains("reserved"))
    }
}

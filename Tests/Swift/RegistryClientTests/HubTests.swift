import ChunkCore
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite("The Hub as a registry") struct HubTests {
    static let pod = RequestCredentials(hubToken: "hf_pod\n", isExclusive: true)

    @Test func aBranchAndItsCommitHaveOneDigest() async throws {
        let hub = try await FakeHub()
        let client = try hub.client()
        let model = try await client.model("hf://o/m?layout=hub-cache")
        #expect(try await hub.requests("api").count == 2)
        let manifest = try OCIJSON.decode(Manifest.self, from: model.bytes)
        let commit = try #require(manifest.hubCommit)
        var expected = ["models--o--m/refs/main": commit]
        expected["models--o--m/trees/\(commit).json"] = #"{"format_version": 1, "files": {}}"#
        for (path, text) in FakeHub.files { expected["models--o--m/snapshots/\(commit)/\(path)"] = text }
        #expect(try await client.texts(model) == expected)
        let pinned = try Reference("hf://o/m?layout=hub-cache").pinned(to: model.descriptor.digest, manifest: manifest)
        try await hub.set(#""page_size":1"#)
        let other = try hub.client(node: "other", token: "hf_node")
        #expect(try await other.model("hf://o/m@\(commit)?layout=hub-cache").bytes == model.bytes)
        #expect(await other.isAnonymous(pinned))
        #expect(await other.refusal("\(pinned.withoutSelection)").contains("expected \(model.descriptor.digest)"))
        // The pin outlives the gating of the repository, but gives no access.
        try await hub.restrict("gated")
        #expect(try await other.model("\(pinned)").bytes == model.bytes)
        #expect(await !other.isAnonymous(pinned))
        #expect(await client.refusal("\(pinned)").contains("gated"))
    }

    @Test func aSmallFileIsDownloadedOnce() async throws {
        let hub = try await FakeHub()
        try await hub.set(#""redirect":false"#)
        let client = try hub.client()
        #expect(try await client.texts(try await client.model()) == FakeHub.files)
        #expect(try await hub.requests("resolve").count == 3)
        try await hub.commit(FakeHub.files.merging(["README.md": "new"]) { $1 }, as: "v2")
        try await hub.client().model("hf://o/m@v2")
        #expect(try await hub.requests("resolve").count == 4)
    }

    struct Peer: SmallFilePeers {
        let text: String

        func fetch(_ bundle: SmallFileBundle) async -> [[UInt8]]? { bundle.verified(Array(text.utf8)) }
        func offer(_ bundle: SmallFileBundle, of image: Digest) async {}
        func resolve(_ bundle: SmallFileBundle, isHere: Bool) { #expect(bundle.cachedBytes() == Array("card{1}".utf8)) }
    }

    @Test func aPeersSmallFilesAreVerified() async throws {
        let hub = try await FakeHub()
        for (text, isGood) in [("card{1}", true), ("card{2}", false), ("card", false)] {
            let client = try hub.client(node: text)
            client.shareSmallFiles(with: Peer(text: text))
            try await client.model()
            #expect(try await hub.requests("resolve").isEmpty == isGood)
        }
    }

    @Test func errorsNameTheirCause() async throws {
        let hub = try await FakeHub()
        let client = try hub.client()
        #expect(await client.refusal("hf://o/other").contains("does not exist, or it is private"))
        #expect(await client.refusal("hf://o/m@v9").contains("revision 'v9' was not found"))
        #expect(await client.refusal("hf://o/m?include=*.gguf").contains("no file matches"))
        #expect(await client.refusal(as: RequestCredentials(hubToken: "a\r\nb")).contains("malformed"))
        let pod: RequestCredentials = RequestCredentials(hubToken: "a b", isExclusive: true)
        #expect(await client.refusal(as: pod).contains("the volume's Secret is malformed"))
        try await hub.set(#""corrupt":["README.md"]"#)
        #expect(await client.refusal().contains("'README.md' hashes to git id"))
        try await hub.restrict("gated")
        try await hub.set(#""corrupt":[],"mask_sha256":true"#)
        let cold = try hub.client(node: "cold")
        #expect(await cold.refusal().contains("is gated, and no token was sent"))
        #expect(await cold.refusal(as: Self.pod) == "")
    }

    @Test(arguments: ["gated", "private"]) func everyManifestNeedsItsOwnAccess(access: String) async throws {
        let hub = try await FakeHub(access)
        let client = try hub.client(token: "hf_node")
        let model = try await client.model(as: Self.pod)
        #expect(try await client.model().bytes == model.bytes)
        #expect(try FileList(manifest: model.bytes).annotations[ModelAnnotations.access] != nil)
        #expect(await !client.isAnonymous(try Reference("hf://o/m@\(model.descriptor.digest)")))
        for text in ["hf://o/m", "hf://o/m?include=README.md"] {
            #expect(await client.refusal(text, as: RequestCredentials(isExclusive: true)).contains(access))
        }
        await #expect(throws: RegistryError.self) { try await client.texts(model, of: "hf://o/fork") }
        try await hub.restrict(access, to: ["hf_node"])
        let refusal = await client.refusal(as: Self.pod)
        #expect(refusal.contains(access) && !refusal.contains("hf_pod"))
        // Reads of the mounted model move on from the revoked token.
        #expect(try await hub.client(token: "hf_node").texts(model) == FakeHub.files)
        #expect(try await hub.requests("cdn").compactMap(\.authorization) == [])
    }

    @Test func aRequestsEndpointAndTokenOutliveARestart() async throws {
        let (own, other) = (try await FakeHub(), try await FakeHub("private"))
        var request = RequestCredentials(hubToken: "hf_pod", hubEndpoint: other.endpoint + "/")
        let model = try await own.client(token: "hf_node").model(as: request)
        let restarted = try own.client(token: "hf_node")
        #expect(try await restarted.texts(model) == FakeHub.files)
        request.hubToken = nil
        #expect(await restarted.refusal(as: request).contains("no token was sent"))
        request.isExclusive = true
        #expect(await restarted.refusal(as: request).contains("cannot choose"))
        _ = try await restarted.texts(try await restarted.model())
        #expect(Set(try await other.requests().compactMap(\.authorization)) == ["Bearer hf_pod"])
        #expect(Set(try await own.requests().compactMap(\.authorization)) == ["Bearer hf_node"])
    }

    @Test func recordsAreDeletedAndRestored() async throws {
        let hub = try await FakeHub()
        let client = try hub.client()
        let model = try await client.model()
        let records = client.configuration.hub.records
        await records.keep(only: [])
        await records.keep(only: ["hf://o/m"], now: .now + .seconds(601))
        #expect(try await hub.client().texts(model) == FakeHub.files)
        await records.keep(only: [], now: .now + .seconds(601))
        await #expect(throws: RegistryError.self) { try await hub.client().texts(model) }
        await client.restoreRecords(from: model.bytes, of: try Reference("hf://o/m"))
        #expect(try await hub.client().texts(model) == FakeHub.files)
    }

    @Test func parallelRangesShareOneRedirectAndItsRenewal() async throws {
        let hub = try await FakeHub()
        let client = try hub.client()
        let model = try await client.model("hf://o/m?include=*.safetensors")
        let layer = try OCIJSON.decode(Manifest.self, from: model.bytes).layers[0]
        for round in 1...2 {
            try await hub.set(#""key":"\#(round)""#)
            try await withThrowingDiscardingTaskGroup { group in
                for at in UInt64(0)..<8 {
                    group.addTask {
                        let bytes = try await client.blob(
                            layer, range: at..<at + 1, of: try Reference("hf://o/m"), bypassingCaches: false)
                        #expect(bytes == Array("\(at)".utf8))
                    }
                }
            }
            #expect(try await hub.requests("resolve").count == round)
        }
    }

    @Test func aRateLimitIsWaitedOutOrReported() async throws {
        let hub = try await FakeHub()
        let client = try hub.client()
        try await hub.set(#""reject_api":2"#)
        let refusal = await RegistryClient.$retriesEnd.withValue(.now) { await client.refusal() }
        #expect(refusal.contains("rate limit") && refusal.contains("resets in 1 s"))
        try await client.model()
        #expect(try await hub.requests("api").count == 4)
    }

    @Test func theTokenIsFoundAsByTheStandardClient() async throws {
        let directory = try TemporaryDirectory()
        var environment: [String: String] = ["HF_TOKEN": ""]
        for (name, value, file) in [
            ("HOME", directory.path, ".cache/huggingface/token"), ("XDG_CACHE_HOME", "~/x", "x/huggingface/token"),
            ("HF_HOME", "~/h", "h/token"), ("HF_TOKEN_PATH", directory.path + "/t", "t"),
        ] {
            environment[name] = value
            let source = try #require(HubEnvironment(environment).source())
            #expect(try await source.token() == nil)
            try directory.write(file, name + "\r\n")
            #expect(try await source.token()?.value == name)
        }
        for name in ["HUGGING_FACE_HUB_TOKEN", "HF_TOKEN"] {
            environment[name] = name
            #expect(try RequestCredentials(environment: environment).hubToken == name)
        }
        environment["HF_HUB_DISABLE_IMPLICIT_TOKEN"] = "yes"
        #expect(try RequestCredentials(environment: environment).hubToken == nil)
    }
}

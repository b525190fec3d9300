import Foundation
import TestSupport
import Testing

@Suite("Lazy indexes with several signers and immutable tags", .timeLimit(.minutes(5)))
struct IndexSignersTests {
    private func json(_ text: String) throws -> [String: Any] {
        try #require(try JSONSerialization.jsonObject(with: Data(text.utf8)) as? [String: Any])
    }

    private func document(_ registry: IndexRegistry, _ name: String) throws -> [String: Any] {
        try json(try Command.run("curl", "-sSf", "http://\(registry.host)/v2/app/manifests/\(name)"))
    }

    private func entries(_ registry: IndexRegistry, _ tag: String) throws -> [String] {
        try #require(try document(registry, tag)["manifests"] as? [[String: Any]]).compactMap {
            $0["digest"] as? String
        }
    }

    /// The digest of the index that `image inspect` trusts; nil when it trusts none.
    private func trusted(_ image: String, by signer: IndexSigner, _ options: String...) async throws -> String? {
        let run: ChunkctlRun = try await ChunkctlRun.run(
            ["image", "inspect", image, "--plain-http", "--indexers", signer.authority, "-o", "json"] + options)
        let index: [String: Any]? = try run.json()["lazyIndex"] as? [String: Any]
        return index?["isTrusted"] as? Bool == true ? index?["artifactDigest"] as? String : nil
    }

    @Test("a signer replaces only its own index, also after its certificate is renewed")
    func ownIndex() async throws {
        let registry: IndexRegistry = try IndexRegistry(.withoutReferrers)
        let image: String = try registry.addImage("app", layers: 2)
        let (first, second): (IndexSigner, IndexSigner) = (try IndexSigner(), try IndexSigner())
        try first.index(image, "--in-index")
        let other: String = try #require(try json(try second.index(image, "--in-index"))["artifactDigest"] as? String)
        try first.renew()
        let made: [String: Any] = try json(try first.index(image, "--in-index"))
        let own: String = try #require(made["artifactDigest"] as? String)
        let manifest: String = try #require(made["manifestDigest"] as? String)
        #expect(try entries(registry, manifest.replacing(":", with: "-")) == [other, own])
        #expect(try entries(registry, "1-lazy") == [manifest, own, other])
        #expect(try await trusted(image, by: first) == own)
        #expect(try await trusted(image, by: second) == other)
    }

    @Test("--in-index writes its tag once, for all platforms", arguments: [true, false])
    func immutableTags(hasReferrers: Bool) async throws {
        let registry: IndexRegistry = try IndexRegistry()
        try registry.set(hasReferrers ? [.immutableTags] : [.immutableTags, .withoutReferrers])
        let image: String = try registry.addImage("app", layers: 1, architectures: ["amd64", "arm64"])
        let signer: IndexSigner = try IndexSigner()
        let runs: [[String: Any]] = try ["linux/amd64", "linux/arm64"].map {
            try json(try signer.index(image, "--in-index", "--platform", $0))
        }
        #expect(try registry.takeRequests().count { $0.hasPrefix("PUT /v2/app/manifests/1-lazy") } == 1)
        #expect(Set(runs.map { $0["imageIndexDigest"] as? String }).count == 1)
        // Two images and an attestation come first.
        #expect(
            try Array(entries(registry, "1-lazy").dropFirst(3)) == runs.compactMap { $0["artifactDigest"] as? String })

        let late: IndexSigner = try IndexSigner()
        let refused: ChunkctlRun = try await ChunkctlRun.run(
            "image", "index", image, "--plain-http", "--in-index", "--cert", late.certificate, "--key", late.key)
        #expect(refused.status == 1 && refused.errors.contains("immutable"), "\(refused.errors)")
        #expect(try await trusted(image, by: late, "--platform", "linux/arm64") != nil)
    }

    @Test("an index of 127 layers is one blob, and chunkctl reads both formats")
    func formats() async throws {
        let registry: IndexRegistry = try IndexRegistry()
        let image: String = try registry.addImage("app", layers: 127)
        let signer: IndexSigner = try IndexSigner()
        let digest: String = try #require(try json(try signer.index(image))["artifactDigest"] as? String)
        #expect((try document(registry, digest)["layers"] as? [Any])?.count == 1)
        let next: String = try registry.addImage("next", layers: 2)
        for isPacked in [true, false] {
            if !isPacked { try registry.convertToFormat1() }
            let file: ChunkctlRun = try await ChunkctlRun.run(
                "image", "cat", image, "/data126", "--plain-http", "--indexers", signer.authority)
            #expect(file.output == IndexRegistry.contents(ofLayer: 126) && file.errors.isEmpty, "\(file.errors)")
            #expect(try await trusted(image, by: signer) != nil)
            #expect(try json(try signer.index(next, "--reuse", image))["reusedLayers"] as? Int == 2)
        }
    }

    @Test("a layout carries the indexes of all its signers")
    func carried() async throws {
        let registry: IndexRegistry = try IndexRegistry(.withoutReferrers)
        let image: String = try registry.addImage("app", layers: 1)
        let layout: TemporaryDirectory = try TemporaryDirectory(prefix: "chunkctl-layout")
        let signers: [IndexSigner] = [try IndexSigner(), try IndexSigner()]
        for signer in signers { try signer.index(image, "--to", layout.path + "/media") }
        let stored: ChunkctlRun = try await ChunkctlRun.run(
            "image", "index", image, "--plain-http", "--from", layout.path + "/media")
        #expect(stored.status == 0, "\(stored.errors)")
        for signer in signers { #expect(try await trusted(image, by: signer) != nil) }
    }
}

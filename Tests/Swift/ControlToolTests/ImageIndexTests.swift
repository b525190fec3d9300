import Foundation
import Glibc
import TestSupport
import Testing

@Suite("Lazy indexes of ordinary images", .timeLimit(.minutes(5)))
struct ImageIndexTests {
    /// An OCI image in a registry, and an indexer's identity.
    private final class Work {
        let registry: RegistryFixture
        let files: TemporaryDirectory
        let image: String
        let signing: [String]

        init() async throws {
            registry = try RegistryFixture.start()
            files = try TemporaryDirectory(prefix: "chunkctl-index")
            image = registry.host + "/team/app:1"
            try files.write("tree/file", String(repeating: "data", count: 50_000))
            try registry.pushOCIImage(of: files.path + "/tree", to: image)
            let pki = files.path + "/pki"
            signing = ["--cert", pki + "/pipeline.crt", "--key", pki + "/pipeline.key"]
            for words in [["init", pki, "--trust-domain", "test.local"], ["issue", pki, "pipeline", "--indexer"]] {
                #expect(try await ChunkctlRun.run(["pki"] + words).status == 0)
            }
        }

        func inspect(_ image: String, _ more: String...) async throws -> [String: Any] {
            try await ChunkctlRun.run(["image", "inspect", image, "--plain-http", "-o", "json"] + more).json()
        }
    }

    @Test("inspect shows an ordinary image, and says who has signed its index and how much can be read lazily")
    func inspection() async throws {
        let work = try await Work()
        let plain = try await ChunkctlRun.run("image", "inspect", work.image, "--plain-http")
        #expect(plain.status == 0 && plain.output.contains("lazy index:  none"), "\(plain.output)\(plain.errors)")
        #expect(plain.output.contains("a cluster's indexer may have its own"))
        let made = try await ChunkctlRun.run(["image", "index", work.image, "--plain-http"] + work.signing)
        #expect(made.status == 0, "\(made.errors)")

        let image = try await work.inspect(work.image, "--indexers", work.files.path + "/pki/ca.crt")
        let index = try #require(image["lazyIndex"] as? [String: Any])
        let layers = try #require(image["layers"] as? [[String: Any]])
        #expect(image["isOrdinary"] as? Bool == true && layers.count == 3)
        #expect(index["signedBy"] as? [String] == ["spiffe://test.local/chunkd/indexer/pipeline"])
        #expect(index["isTrusted"] as? Bool == true)
        #expect(index["lazyBytes"] as? Int == layers.reduce(0) { $0 + ($1["storedBytes"] as? Int ?? 0) })
        #expect(index["storedBytes"] as? Int == layers.reduce(0) { $0 + ($1["indexBytes"] as? Int ?? 0) })

        let other = work.files.path + "/other"
        _ = try await ChunkctlRun.run("pki", "init", other, "--trust-domain", "test.local")
        let stranger = try await work.inspect(work.image, "--indexers", other + "/ca.crt")
        #expect((stranger["lazyIndex"] as? [String: Any])?["isTrusted"] as? Bool == false)
        let unknown = try await work.inspect(work.image, "--indexers", other + "/missing")
        #expect((unknown["lazyIndex"] as? [String: Any])?["isTrusted"] == nil)
    }

    @Test("a layer is read once for all images, and the same image gets the same index")
    func reuse() async throws {
        let work = try await Work()
        func index(_ image: String, _ more: [String]) async throws -> ChunkctlRun {
            try await ChunkctlRun.run(["image", "index", image, "--plain-http", "-o", "json"] + more)
        }
        let (next, reuse) = (work.registry.host + "/other/app:2", ["--reuse", work.image])
        try work.registry.pushOCIImage(of: work.files.path + "/tree", to: next)
        let early = try await index(next, work.signing + reuse)
        #expect(early.status == 1 && (early.output + early.errors).contains("no lazy index to reuse"))

        let first = try #require(try await index(work.image, work.signing).json()["artifactDigest"] as? String)
        let second = time(nil)
        #expect(Wait.until(.seconds(3)) { time(nil) > second })
        #expect(try await index(work.image, work.signing).json()["artifactDigest"] as? String == first)

        let pki = work.files.path + "/pki"
        _ = try await ChunkctlRun.run("pki", "issue", pki, "other", "--indexer")
        let stranger = try await index(next, ["--cert", pki + "/other.crt", "--key", pki + "/other.key"] + reuse)
        #expect(try stranger.json()["reusedLayers"] as? Int == 0, "the word of another indexer was signed")

        // The layer that both images have cannot be read any more.
        let layers = try #require(try await work.inspect(work.image)["layers"] as? [[String: Any]])
        let hex = try #require(layers[0]["digest"] as? String).dropFirst(7)
        let stored = work.registry.dataDirectory + "/docker/registry/v2"
        try Command.run("shred", "--exact", "\(stored)/blobs/sha256/\(hex.prefix(2))/\(hex)/data")
        #expect(try await index(next, work.signing).status == 1)
        #expect(try await index(next, work.signing + reuse).json()["reusedLayers"] as? Int ?? 0 > 0)
        let made = try await work.inspect(next, "--indexers", pki + "/ca.crt")["lazyIndex"] as? [String: Any]
        #expect(made?["signedBy"] as? [String] == ["spiffe://test.local/chunkd/indexer/pipeline"])

        try Command.run("rm", "-r", "\(stored)/repositories/other/app/_layers/sha256/\(hex)")
        #expect(try await index(next, work.signing + reuse).status == 1, "a repository without the layer got its names")
    }

    @Test("a node's certificate, or the key of another one, signs no index")
    func wrongSigner() async throws {
        let work = try await Work()
        let pki = work.files.path + "/pki"
        #expect(try await ChunkctlRun.run("pki", "issue", pki, "node").status == 0)
        for name in ["node", "pipeline"] {
            let made = try await ChunkctlRun.run(
                "image", "index", work.image, "--plain-http", "--cert", "\(pki)/\(name).crt", "--key", pki + "/node.key"
            )
            #expect(made.status == 1 && made.errors.contains("certificate of an indexer"), "\(made.errors)")
        }
    }

    @Test("an index is carried in an OCI layout, and is the same beside the copy of its image")
    func carried() async throws {
        let work = try await Work()
        let inside = try RegistryFixture.start()
        let copy = inside.host + "/copy/app:1"
        let layout = work.files.path + "/media"
        let copying = ["--quiet", "--insecure-policy", "--preserve-digests"]
        try Command(
            "skopeo", ["copy"] + copying + ["--src-tls-verify=false", "docker://" + work.image, "oci:\(layout):1"]
        ).require()
        let written = try await ChunkctlRun.run(
            ["image", "index", work.image, "--plain-http", "--to", layout, "-o", "json"] + work.signing)
        #expect(written.status == 0, "\(written.errors)")
        #expect((try await work.inspect(work.image))["lazyIndex"] == nil, "nothing was stored in the registry")
        work.registry.stop()

        let early = try await ChunkctlRun.run("image", "index", copy, "--plain-http", "--from", layout)
        #expect(early.status == 1, "the image is not there yet")
        try Command(
            "skopeo", ["copy"] + copying + ["--dest-tls-verify=false", "oci:\(layout):1", "docker://" + copy]
        ).require()
        let stored = try await ChunkctlRun.run("image", "index", copy, "--plain-http", "--from", layout, "-o", "json")
        #expect(stored.status == 0, "\(stored.errors)")
        #expect(try stored.json()["artifactDigest"] as? String == written.json()["artifactDigest"] as? String)
        for place in [copy, "oci:\(layout):1", "oci:\(layout)"] {
            let index = try await work.inspect(place, "--indexers", work.files.path + "/pki/ca.crt")["lazyIndex"]
            #expect((index as? [String: Any])?["isTrusted"] as? Bool == true, "\(place)")
        }
    }

    /// Takes the first layer's attestation out of the lazy index that the layout in argument 1 has.
    private static let damage = """
        import hashlib, json, sys
        blobs = sys.argv[1] + "/blobs/sha256/"
        def load(entry):
            return json.load(open(blobs + entry["digest"][7:]))
        def store(entry, document):
            content = json.dumps(document).encode()
            entry["digest"], entry["size"] = "sha256:" + hashlib.sha256(content).hexdigest(), len(content)
            open(blobs + entry["digest"][7:], "wb").write(content)
        layout = json.load(open(sys.argv[1] + "/index.json"))
        entry = layout["manifests"][0]
        listed = load(entry)
        artifact = load(listed["manifests"][0])
        del artifact["layers"][0]
        store(listed["manifests"][0], artifact)
        store(entry, listed)
        json.dump(layout, open(sys.argv[1] + "/index.json", "w"))
        """

    @Test("a carried index that is damaged does not take the place of a good one")
    func damagedOnTheWay() async throws {
        let work = try await Work()
        let good = try await ChunkctlRun.run(
            ["image", "index", work.image, "--plain-http", "-o", "json"] + work.signing)
        let layout = work.files.path + "/media"
        let written = try await ChunkctlRun.run(
            ["image", "index", work.image, "--plain-http", "--to", layout] + work.signing)
        #expect(written.status == 0, "\(written.errors)")
        try Command.run("python3", "-c", Self.damage, layout)

        let refused = try await ChunkctlRun.run("image", "index", work.image, "--plain-http", "--from", layout)
        #expect(refused.status == 1 && refused.errors.contains("is damaged"), "\(refused.errors)")
        let index = try #require(try await work.inspect(work.image)["lazyIndex"] as? [String: Any])
        #expect(index["artifactDigest"] as? String == (try good.json()["artifactDigest"] as? String))
    }

    @Test("a tag that moves while the index is made does not get another image's index")
    func movedTag() async throws {
        let work = try await Work()
        try work.files.write("other/file", "another image")
        try work.registry.pushOCIImage(of: work.files.path + "/other", to: "\(work.registry.host)/team/app:2")
        let front = try PythonServer.start(module: "moving_tag", arguments: [work.registry.host])
        let moved = try await ChunkctlRun.run(
            ["image", "index", "\(front.host)/team/app:1", "--plain-http", "--in-index"] + work.signing)
        #expect(moved.status == 1 && moved.errors.contains("changed during indexing"), "\(moved.errors)\(front.log)")
        let listing = try await ChunkctlRun.run(
            "image", "inspect", "\(work.registry.host)/team/app:1-lazy", "--plain-http")
        #expect(listing.status == 1, "an index of two images was pushed")
    }

    @Test("one digest stands for an image and its index, also after a copy to another registry")
    func inImageIndex() async throws {
        let work = try await Work()
        let words = ["image", "index", work.image, "--plain-http", "--in-index", "-o", "json"]
        let made = try await ChunkctlRun.run(words + work.signing)
        #expect(made.status == 0, "\(made.errors)")
        let answer = try made.json()
        let digest = try #require(answer["imageIndexDigest"] as? String)
        #expect(answer["imageIndex"] as? String == "\(work.registry.host)/team/app:1-lazy@\(digest)")

        // Copied by a program that knows nothing of lazy indexes, to a registry that keeps no list of referrers.
        let inside = try RegistryFixture.start()
        let (there, here) = ("\(inside.host)/copy/app", "\(work.registry.host)/team/app:1-lazy")
        try Command(
            "skopeo",
            [
                "copy", "--quiet", "--insecure-policy", "--preserve-digests", "--all", "--src-tls-verify=false",
                "--dest-tls-verify=false", "docker://" + here, "docker://\(there):1",
            ]
        ).require()
        let copy = try await work.inspect("\(there)@\(digest)", "--indexers", work.files.path + "/pki/ca.crt")
        #expect(copy["manifestDigest"] as? String == answer["manifestDigest"] as? String, "the image is unchanged")
        let index = try #require(copy["lazyIndex"] as? [String: Any])
        #expect(index["artifactDigest"] as? String == answer["artifactDigest"] as? String)
        #expect(index["isTrusted"] as? Bool == true)

        // Another index of the same image replaces the first.
        let second = try await ChunkctlRun.run(words + work.signing)
        #expect(second.status == 0, "\(second.errors)")
        let artifact = try second.json()["artifactDigest"] as? String
        #expect(try Self.entries(here) == [answer["manifestDigest"] as? String, artifact])
    }

    /// The digests that an image index lists.
    private static func entries(_ reference: String) throws -> [String?]? {
        let raw = try Command.run("skopeo", "inspect", "--raw", "--tls-verify=false", "docker://" + reference)
        let document = try JSONSerialization.jsonObject(with: Data(raw.utf8)) as? [String: Any]
        return (document?["manifests"] as? [[String: Any]])?.map { $0["digest"] as? String }
    }

    @Test("the image index of several platforms gets a lazy index for each, and keeps its images")
    func platforms() async throws {
        let work = try await Work()
        try work.files.write("other/file", "another platform")
        try work.registry.pushOCIImage(of: work.files.path + "/other", to: "\(work.registry.host)/team/app:arm")
        var entries: [String] = []
        for (tag, architecture) in [("1", "amd64"), ("arm", "arm64")] {
            let one = "\(work.registry.host)/team/app:\(tag)"
            let size = try Command.run("skopeo", "inspect", "--raw", "--tls-verify=false", "docker://" + one).utf8.count
            let digest = try #require(try await work.inspect(one)["manifestDigest"] as? String)
            entries.append(
                """
                {"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"\(digest)",\
                "size":\(size),"platform":{"os":"linux","architecture":"\(architecture)"}}
                """)
        }
        try Command.run(
            "curl", "-sSf", "-X", "PUT", "-H", "Content-Type: application/vnd.oci.image.index.v1+json", "-d",
            #"{"schemaVersion":2,"manifests":[\#(entries.joined(separator: ","))]}"#,
            "http://\(work.registry.host)/v2/team/app/manifests/all")
        let image = work.registry.host + "/team/app:all"
        var digest: String?
        for platform in ["linux/amd64", "linux/arm64"] {
            let words = ["image", "index", image, "--plain-http", "--in-index", "--platform", platform, "-o", "json"]
            let made = try await ChunkctlRun.run(words + work.signing)
            #expect(made.status == 0, "\(made.errors)")
            digest = try made.json()["imageIndexDigest"] as? String
        }
        let again = try await ChunkctlRun.run(
            ["image", "index", image, "--plain-http", "--in-index", "--platform", "linux/amd64", "-o", "json"]
                + work.signing)
        #expect(try again.json()["imageIndexDigest"] as? String == digest, "a second run changes the digest to pin")
        let listed = try #require(try Self.entries(image + "-lazy"))
        #expect(listed.count == 4 && Set(listed).count == 4)
        for platform in ["linux/amd64", "linux/arm64"] {
            let pinned = "\(work.registry.host)/team/app@\(try #require(digest))"
            let index = try await work.inspect(pinned, "--platform", platform)["lazyIndex"] as? [String: Any]
            #expect(listed.contains(try #require(index)["artifactDigest"] as? String))
        }
    }

    @Test("wrong usage is refused before anything is read")
    func usage() async throws {
        for (words, text) in [
            ([], "--cert and --key are required"), (["--cert", "a"], "--cert and --key are required"),
            (["--from", "a", "--to", "b"], "omit"), (["--from", "a", "--cert", "b", "--key", "c"], "omit"),
            (["--to", "a", "--in-index", "--cert", "b", "--key", "c"], "omit --to"),
        ] {
            let run = try await ChunkctlRun.run(["image", "index", "r.example/a:1"] + words)
            #expect(run.status == 2 && run.errors.contains(text), "\(words): \(run.errors)")
        }
    }
}

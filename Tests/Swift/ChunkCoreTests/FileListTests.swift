import ChunkCore
import Testing

@Suite struct FileListTests {
    private static let imageConfig = "application/vnd.docker.container.image.v1+json"

    private func digest(_ number: Int) -> String {
        "sha256:" + (String(repeating: "0", count: 64) + "\(number)").suffix(64)
    }

    private func layer(_ type: String, _ number: Int = 1, size: String = "3", _ more: String = "") -> String {
        #"{"mediaType":"application/vnd.\#(type)","digest":"\#(digest(number))","size":\#(size)\#(more)}"#
    }

    private func file(_ path: String, _ number: Int = 1, size: String = "3", _ more: String = "") -> String {
        let annotations = #","annotations":{"org.cncf.model.filepath":"\#(path)"}"#
        return layer("cncf.model.weight.v1.raw", number, size: size, more + annotations)
    }

    private func manifest(_ layers: [String], config: String = "application/vnd.oci.empty.v1+json") -> [UInt8] {
        Array(#"{"config":{"mediaType":"\#(config)"},"layers":[\#(layers.joined(separator: ", "))]}"#.utf8)
    }

    private func expectRejected(_ layers: [String], _ reason: String) {
        #expect(FileList.isModel(manifest: manifest(layers)), "\(reason)")
        let error = #expect(throws: FileList.Invalid.self, "\(reason)") { try FileList(manifest: manifest(layers)) }
        let text = error?.description ?? ""
        #expect(text.contains(reason))
        #expect(text.utf8.count < 300 && text.utf8.allSatisfy { (0x20...0x7E).contains($0) })
    }

    @Test func orasHasFilesWithATarMediaTypeAndPackedDirectories() throws {
        let title = #","annotations":{"org.opencontainers.image.title":"#
        let unpack = #""io.deis.oras.content.unpack":"true","io.deis.oras.content.digest":"\#(digest(9))""#
        let bytes = manifest([
            layer("oci.image.layer.v1.tar", 1, title + #""./a/b.tar"}"#), layer("oci.empty.v1+json", 3),
            layer("oci.image.layer.v1.tar+gzip", 2, title + #""docs",\#(unpack)}"#),
        ])
        let list = try FileList(manifest: bytes)
        #expect(list.format == .oras && !FileList.needsConfig(manifest: bytes))
        #expect(list.files.map(\.path) == ["a/b.tar"])
        #expect(list.archives.map { "\($0.compression) \($0.diffID)" } == ["gzip \(digest(9))"])
    }

    @Test func unnamedLayersAreNamedByTheirMediaTypes() throws {
        let docker = ["gguf.v3", "license", "gguf.v3"].enumerated().map { layer("docker.ai." + $1, $0) }
        let shards = try FileList(manifest: manifest(docker)).files
        #expect(shards.map(\.path) == ["LICENSE", "model-00001-of-00002.gguf", "model-00002-of-00002.gguf"])
        #expect(shards.map { "\($0.digest)" } == [1, 0, 2].map(digest))

        var ollama = ["model", "template", "license", "license", "params"].map { layer("ollama.image." + $0) }
        ollama.append(layer("ollama.image.tensor", 2, #","name":"vae/norm.bias","annotations":null"#))
        let list = try FileList(manifest: manifest(ollama, config: Self.imageConfig))
        let names = ["LICENSE", "LICENSE-2", "model.gguf", "params.json", "template", "vae/norm.bias"]
        #expect(list.files.map(\.path) == names)
        #expect(list.format == .ollama && list.contents.count == 2)
    }

    @Test func compressedArchivesTakeTheirDiffIDsFromTheConfig() throws {
        let layers = [file("a"), layer("cncf.model.doc.v1.tar", 2), layer("cncf.model.code.v1.tar+zstd", 3)]
        #expect(FileList.needsConfig(manifest: manifest(layers)))
        expectRejected(layers, "layer 3 is a compressed archive without a diff ID")
        let config = Array(#"{"modelfs":{"diffIds":\#([1, 8, 9].map(digest))}}"#.utf8)
        let list = try FileList(manifest: manifest(layers), config: config)
        #expect(list.archives.map { "\($0.diffID)" } == [2, 9].map(digest))
        #expect(try FileList(manifest: list.canonicalManifest()) == list)
    }

    @Test func imagesAndOtherArtifactsAreNotModels() {
        let title = #","annotations":{"org.opencontainers.image.title":"a"}"#
        let tar = layer("oci.image.layer.v1.tar", 1, title)
        let others: [[UInt8]] = [
            manifest([tar], config: Self.imageConfig), manifest([tar, file("a")], config: Self.imageConfig),
            manifest([layer("chunkd.trace.v1", 1, title)]), manifest([layer("cncf.helm.chart.content.v1.tar+gzip")]),
            manifest([]), [], Array(repeating: 0x5B, count: 100_000),
        ]
        for bytes in others {
            #expect(!FileList.isModel(manifest: bytes))
            #expect(throws: FileList.Invalid.self) { try FileList(manifest: bytes) }
        }
    }

    @Test func hostilePathsAreRejected() {
        for path in ["..", "../a", "a/../../b", #"\u002e\u002E\/a"#] { expectRejected([file(path)], "contains '..'") }
        for path in ["", ".", "a//b", "a/", "a/./b"] { expectRejected([file(path)], "empty or '.'") }
        for path in [#"a\u0000"#, #"\u001b[2J"#, #"a\n"#, #"\u009b"#] { expectRejected([file(path)], "control") }
        for path in [#"\ud800"#, #"\u12"#, #"\x41"#] { expectRejected([file(path)], "valid Unicode") }
        expectRejected([file("/etc/passwd")], "is absolute")
        expectRejected([file(String(repeating: "a", count: 256))], "longer than 255")
        expectRejected([file(String(repeating: "a", count: 1025))], "longer than 1024")
        expectRejected([file(String(repeating: "a/", count: 32) + "a")], "more than 32 components")
        expectRejected([file("a"), file(#"./\u0061"#, 2)], "'a' is listed twice")
        expectRejected([file("a/b/c"), file("a.txt"), file("a")], "also listed as a file")
        expectRejected([layer("cncf.model.weight.v1.raw")], "has no org.cncf.model.filepath")
    }

    @Test func hostileDescriptorsAreRejected() {
        for size in ["-1", "+1", "1.5", "1e3", "null", "18446744073709551616"] {
            expectRejected([file("a", size: size)], "invalid size")
        }
        for size in [Limits.maxFileSize + 1, .max] { expectRejected([file("a", size: "\(size)")], "limit 1 TiB") }
        expectRejected((1...9).map { file("\($0)", $0, size: "\(Limits.maxFileSize)") }, "limit 8 TiB")
        expectRejected((0...2048).map { file("\($0)") }, "2049 files, limit 2048")
        expectRejected([file("a", size: "0")], "contradicts its digest")
        expectRejected([file("a"), file("b", size: "4")], "another file with its digest")
        expectRejected([file("a").replacing("sha256", with: "sha512")], "expected a sha256 digest")
        expectRejected([file("a", 1, #","\u0073ize":4"#)], "only one 'size'")
        expectRejected([file("a", 1, #","data":"YQ==""#)], "embedded data has 1")
        expectRejected([file("a", 1, #","data":"Y=Q=""#)], "not base64")
    }

    @Test func pathsAreComparedAsBytes() throws {
        let list = try FileList(manifest: manifest([file(#"\ud83d\ude00"#), file(#"\u00e9"#), file(#"e\u0301"#)]))
        #expect(list.files.map { Hex.text($0.path.utf8) } == ["65cc81", "c3a9", "f09f9880"])
    }

    @Test func theCanonicalManifestIsFixed() throws {
        let (one, two) = (try #require(Digest(digest(1))), try #require(Digest(digest(2))))
        let files: [FileList.File] = [
            .init(path: "refs/main", size: 4, digest: two, data: Array("abcd".utf8)),
            .init(path: "a\"é", size: 1 << 40, digest: one),
        ]
        let list = try FileList(files: files, annotations: ["b": "\n", "a": "\\"])
        let expected = #"""
            {"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json",\#
            "artifactType":"application/vnd.cncf.model.manifest.v1+json",\#
            "config":{"mediaType":"application/vnd.oci.empty.v1+json",\#
            "digest":"sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a","size":2,"data":"e30="},\#
            "layers":[{"mediaType":"application/vnd.cncf.model.weight.v1.raw","digest":"\#(one)","size":1099511627776,\#
            "annotations":{"org.cncf.model.filepath":"a\"é"}},\#
            {"mediaType":"application/vnd.cncf.model.weight.v1.raw","digest":"\#(two)","size":4,"data":"YWJjZA==",\#
            "annotations":{"org.cncf.model.filepath":"refs/main"}}],"annotations":{"a":"\\","b":"\u000a"}}
            """#
        #expect(String(decoding: list.canonicalManifest(), as: UTF8.self) == expected)
        #expect(try FileList(manifest: list.canonicalManifest()) == list)
        #expect(throws: FileList.Invalid.self) { try FileList(files: []) }
    }

    @Test func theLargestModelFitsOneFrame() throws {
        let list = try FileList(manifest: manifest((0..<Limits.maxFilesPerModel).map { file("\($0)", $0) }))
        let blobs = list.contents.map {
            GateProtocol.BlobInfo(
                handle: 0, digest: $0.digest, rawSize: 3, chunkCount: 1, residentCount: 0, residentBytes: 0,
                fullyCached: false)
        }
        let event = GateProtocol.Event.image(
            .init(
                manifest: blobs[0].digest, mounted: true, tainted: false, bootstrapSize: 1,
                path: String(repeating: "a", count: 1024), blobs: blobs))
        #expect(try GateProtocol.decodeEvent(GateProtocol.encode(event)).event == event)
    }
}

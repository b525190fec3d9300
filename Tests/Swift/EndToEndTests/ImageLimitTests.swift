import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("The indexer and nodes agree on which images can be mounted")
    struct ImageLimits {
        private let scratch: ScratchDirectory
        private let registry: RegistryFixture
        private let reference: String

        init() throws {
            scratch = try ScratchDirectory("image-limits")
            registry = try RegistryFixture.start()
            reference = "\(registry.host)/test/limits:1"
        }

        /// Pushes an image of uncompressed layers, within two indexes whose entries name no platform.
        private func push(_ layers: [TarArchive]) throws {
            for (number, layer) in layers.enumerated() {
                try Directory.replaceFile(scratch.appending("layer-\(number)"), layer.whole)
            }
            try Command("python3", ["-c", Self.script, registry.host, scratch.path, "\(layers.count)"]).require()
        }

        private func node() throws -> Node {
            var options: Node.Options = Node.Options()
            options.plainRegistries = [registry.host]
            return try Node([], options)
        }

        private func layer(_ name: String, _ kind: TarArchive.Kind, _ data: [UInt8] = []) -> TarArchive {
            var archive: TarArchive = TarArchive()
            archive.add(name, kind, data, link: kind == .hardLink ? "first" : "")
            return archive
        }

        @Test("more than 127 layers are mounted if few of them have data, also from a nested index")
        func manyLayers() throws {
            try push([layer("first", .file, [1])] + (0..<128).map { layer("d\($0)", .directory) })
            let node: Node = try self.node()
            let mount: String = try node.mount(reference)
            #expect(try Directory.names(mount).count == 129)
            #expect(try File(path: mount + "/first", flags: 0).contents(limit: 10) == [1])
            try node.unmount(mount)
        }

        @Test("no index is published for layers that cannot be merged")
        func unmountable() throws {
            try push([layer("first", .file, [1]), layer("second", .hardLink)])
            let (chunkctl, authority): (String, String) = (Programs.path("chunkctl"), scratch.appending("pki"))
            try Command(chunkctl, ["pki", "init", authority, "--trust-domain", "test.local"]).require()
            try Command(chunkctl, ["pki", "issue", authority, "pipeline", "--indexer"]).require()
            let signer: [String] = ["--cert", authority + "/pipeline.crt", "--key", authority + "/pipeline.key"]
            let error = #expect(throws: (any Error).self) {
                try Command(chunkctl, ["image", "index", reference, "--plain-http"] + signer).require()
            }
            #expect(error.map { "\($0)" }?.contains("no node could mount this image") == true)
            // This registry lists referrers under a tag.
            let tags: String = try Command.run("curl", "-sSf", "http://\(registry.host)/v2/test/limits/tags/list")
            #expect(tags.contains(#""tags":["1"]"#))
        }

        /// HOST DIRECTORY LAYERS
        private static let script: String = """
            import hashlib, http.client, json, platform, sys
            host, directory, count = sys.argv[1:]
            base, oci = "/v2/test/limits/", "application/vnd.oci.image."
            connection = http.client.HTTPConnection(host, timeout=60)
            def send(method, path, body=b"", kind="application/octet-stream"):
                connection.request(method, path, body, {"Content-Type": kind})
                answer = connection.getresponse()
                assert answer.status < 300, answer.read()
                answer.read()
                return answer
            def describe(data, kind):
                return {"mediaType": oci + kind, "digest": "sha256:" + hashlib.sha256(data).hexdigest(), "size": len(data)}
            def blob(data, kind):
                entry, place = describe(data, kind), send("POST", base + "blobs/uploads/").getheader("Location")
                send("PUT", place[place.index("/v2/"):] + "&digest=" + entry["digest"], data)
                return entry
            def document(kind, tag=None, **members):
                data = json.dumps({"schemaVersion": 2, "mediaType": oci + kind, **members}).encode()
                entry = describe(data, kind)
                send("PUT", base + "manifests/" + (tag or entry["digest"]), data, oci + kind)
                return entry
            layers = [blob(open(f"{directory}/layer-{n}", "rb").read(), "layer.v1.tar") for n in range(int(count))]
            config = {"os": "linux", "architecture": platform.machine(), "rootfs": {"diff_ids": [e["digest"] for e in layers]}}
            image = document("manifest.v1+json", config=blob(json.dumps(config).encode(), "config.v1+json"), layers=layers)
            document("index.v1+json", "1", manifests=[document("index.v1+json", manifests=[image])])
            """
    }
}

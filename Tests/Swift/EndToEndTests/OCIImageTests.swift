import ChunkCore
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Ordinary images are mounted as they are")
    struct OCIImages {
        /// An image that other tools built of a tree, in a registry over plain HTTP.
        private final class Source {
            let images: Images
            let registry: RegistryFixture
            /// The tree that /data of the image must be.
            let tree: String
            let reference: String
            let authority: String

            /// - Parameter files: names and sizes; none for a tree with all that a file system can have.
            init(_ files: [(name: String, bytes: Int)] = []) throws {
                images = try Images(registry: try RegistryFixture.start())
                registry = images.registry
                tree = files.isEmpty ? try images.sampleTree("tree") : try images.plainTree("tree", files)
                reference = "\(registry.host)/test/ordinary:1"
                authority = images.scratch.appending("pki")
                try registry.pushOCIImage(of: tree, to: reference)
                try control(["pki", "init", authority, "--trust-domain", "test.local"])
                try control(["pki", "issue", authority, "pipeline", "--indexer"])
            }

            /// Runs chunkctl without a node.
            @discardableResult
            func control(_ arguments: [String]) throws -> String {
                try Command(Programs.path("chunkctl"), arguments).require()
            }

            func node(
                trusting authority: String? = nil, registry other: RegistryFixture? = nil,
                without features: [Feature] = []
            ) throws -> Node {
                var options = Node.Options()
                options.plainRegistries = [(other ?? registry).host]
                options.gateArguments = ["--indexers", (authority ?? self.authority) + "/ca.crt"]
                return try Node([], options, without: features)
            }

            func index() throws {
                try control([
                    "image", "index", reference, "--plain-http", "--cert", authority + "/pipeline.crt", "--key",
                    authority + "/pipeline.key",
                ])
            }

            /// Builds an image of chunkd's own from it; its reference.
            func build() throws -> String {
                try control(["image", "build", reference, reference + "-built", "--plain-http"])
                return reference + "-built"
            }

            /// umoci rounds times, so only names, types and contents are compared.
            func compare(_ mount: String) throws {
                try GoldenReader(original: tree, seed: images.seed, metadata: false).compare(with: mount + "/data")
            }
        }

        /// The error with which chunkgate refuses an image to chunksnap; nil when it gives the image.
        private static func answerToContainerd(_ manifest: Digest, _ node: Node) throws -> UInt32? {
            let socket = try PacketSocket.connect(path: node.runDirectory + "/snapshots.sock")
            try socket.setReceiveTimeout(seconds: 10)
            let requests: [GateProtocol.Request] = [
                .snapshotterHello(revision: GateProtocol.snapshotterRevision),
                .openImage(manifest: manifest, mount: true, blobCount: 0),
            ]
            var last: GateProtocol.Event?
            for request in requests {
                try socket.send(GateProtocol.encode(request, number: 1))
                let answer = try #require(try socket.receive(limit: GateProtocol.maxFrameSize, maxDescriptors: 1))
                last = try GateProtocol.decodeEvent(answer.bytes).event
            }
            guard case .reply(let errno, _, _) = last else { return nil }
            return errno
        }

        /// Waits until the largest layer is complete and matches its digest. No reader needs the one beneath the whiteout.
        private static func expectProven(_ node: Node, location: SourceLocation = #_sourceLocation) throws {
            let isProven = try Wait.until(.seconds(30)) {
                try node.stat().images.flatMap(\.blobs).max { $0.rawBytes < $1.rawBytes }?.fullyCached == true
            }
            #expect(isProven, "\(node.gateLog.suffix(2000))", sourceLocation: location)
        }

        @Test("a reload preheats it, and it can then be read without the registry", arguments: [false, true])
        func preheated(isIndexed: Bool) throws {
            let source = try Source([("big", 6 << 20)])
            if isIndexed { try source.index() }
            let node = try source.node()
            let configuration = TemporaryDirectory.text(of: node.configFile)
            func reload(_ images: String) throws {
                let text = configuration + "preheat: {images: [\(images)]}\n"
                try Directory.replaceFile(node.configFile, Array(text.utf8), mode: 0o644)
                node.signalAgent(SIGHUP)
            }
            func reaches(_ state: PreheatStatus.State?) -> Bool {
                Wait.until(.seconds(60)) {
                    (try? node.control(ImagesReply.self, "images"))?.preheat?.images.first?.state == state
                }
            }
            try reload("'\(source.reference)'")
            try #require(reaches(.ready), "\(node.agentLog.suffix(3000))")
            #expect(try node.registryChunks() > 0 || !isIndexed)
            source.registry.stop()
            try node.killAgent()
            try node.startAgent()
            try reload("nginx")
            #expect(Wait.until(.seconds(20)) { node.agentLog.contains("names no registry") })
            // chunkctl reads the same file.
            try Directory.replaceFile(node.configFile, Array(configuration.utf8), mode: 0o644)
            #expect(try node.control(GarbageReply.self, "gc").removed.isEmpty)
            let image = try #require(try node.stat().images.first)
            let mount = try node.mount("\(image.manifestDigest)")
            try source.compare(mount)
            try node.unmount(mount)
            try reload("")
            #expect(reaches(nil))
            #expect(try node.control(GarbageReply.self, "gc").removed.count == 1)
        }

        @Test("without an index it comes as a whole, and reads right through restarts, damage and removal")
        func whole() throws {
            let source = try Source()
            let node = try source.node()
            var mount = try node.mount(source.reference)
            let image = try #require(try node.stat().images.first)
            #expect(image.residentChunks == image.chunks && image.chunks > 0)
            try source.compare(mount)
            #expect(try Self.answerToContainerd(image.manifestDigest, node) == UInt32(ENOENT), "containerd unpacks it")

            try node.killAgent()
            try node.startAgent()
            try node.dropCaches()
            try source.compare(mount)

            try node.unmount(mount)
            let removal = try node.control(["image", "rm", source.reference])
            #expect(removal.status == 0, "\(removal.errors)")
            #expect(try BytePath(node.stateDirectory + "/gate/layers").storedEntries().isEmpty, "layers are left")
            mount = try node.mount(source.reference)
            try source.compare(mount)

            let blobs = node.stateDirectory + "/gate/blobs/"
            for name in try BytePath(blobs).storedEntries() {
                try Files.flipBit(blobs + String(decoding: name, as: UTF8.self) + "/data", at: 5)
            }
            let found = try node.control(["verify", source.reference])
            #expect(found.status == 1, "damage was not found: \(found.text)")
            try node.dropCaches()
            try source.compare(mount)
            try node.expectHealthy()
        }

        @Test("with an index of a trusted indexer it starts at once, and proves to be what the indexer said")
        func lazy() throws {
            let source = try Source()
            try source.index()
            let node = try source.node()
            let mount = try node.mount(source.reference)
            #expect(try node.stat().images.first?.residentChunks == 0, "a mount fetches no data")
            try Command.run("find", mount, "-ls")
            #expect(try node.registryChunks() == 0, "metadata is local")
            let explained = try node.control(["explain", "--details", source.reference])
            #expect(explained.text.contains("\"/data/"), "no file is named: \(explained.text)\(explained.errors)")
            try source.compare(mount)
            try Self.expectProven(node)
            try node.dropCaches()
            try source.compare(mount)
            try node.expectHealthy()
        }

        enum Order: CaseIterable { case wholeFirst, lazyFirst, builtThenWhole, builtThenLazy }

        @Test(
            "an image that was built from it shares its data on disk, and each outlives the other",
            arguments: Order.allCases)
        func built(_ order: Order) throws {
            let source = try Source([("large", 6 << 20), ("small", 1000)])
            let built = try source.build()
            if [.lazyFirst, .builtThenLazy].contains(order) { try source.index() }
            var references = [source.reference, built]
            if [.builtThenWhole, .builtThenLazy].contains(order) { references.reverse() }
            let node = try source.node(without: [.hydration])
            let first = try node.mount(references[0])
            try source.compare(first)
            if order != .wholeFirst { try node.waitUntilCounted() }
            let fetched = try node.registryChunks()
            let second = try node.mount(references[1])
            try source.compare(second)
            #expect(try node.registryChunks() == fetched)
            #expect(try node.gateBytes() < 8 << 20, "6 MiB are there twice")

            try node.unmount(first)
            #expect(try node.control(["image", "rm", references[0]]).status == 0)
            try node.killAgent()
            try node.startAgent()
            try node.dropCaches()
            try source.compare(second)
            #expect(try node.registryChunks() == 0)
            try node.unmount(second)
            #expect(try node.control(["image", "rm", references[1]]).status == 0)
            for directory in ["gate/blobs", "gate/layers", "agent/content"] {
                let left = try BytePath(node.stateDirectory + "/" + directory).storedEntries()
                #expect(left.isEmpty, "left in \(directory)")
            }
            try node.expectHealthy()
        }

        @Test("either form fetches the rest alone when the other has gone", arguments: [true, false])
        func restOfSharedData(keepsBuilt: Bool) throws {
            let source = try Source([("large", 12 << 20)])
            try source.index()
            let built = try source.build()
            let (kept, gone) = keepsBuilt ? (built, source.reference) : (source.reference, built)
            let node = try source.node()
            let (mount, other) = (try node.mount(kept), try node.mount(gone))
            try Command.run("cmp", "-n", "100000", other + "/data/large", source.tree + "/large")
            try node.unmount(other)
            #expect(try node.control(["image", "rm", gone]).status == 0)
            try source.compare(mount)
            try Self.expectProven(node)
            try node.expectHealthy()
        }

        @Test("a form that the repository has lost harms no reader while it has the other", arguments: [true, false])
        func lostForm(isBuilt: Bool) throws {
            let source = try Source([("large", 12 << 20)])
            try source.index()
            let references = [source.reference, try source.build()]
            let node = try source.node()
            // The form that was mounted last is asked for first.
            let mounts = try (isBuilt ? references : references.reversed()).map(node.mount)
            let script = """
                url=http://$1/v2/test/ordinary
                curl -sSf -H "Accept: application/vnd.oci.image.manifest.v1+json" $url/manifests/$2 |
                    python3 -c 'import json, sys; print(max(json.load(sys.stdin)["layers"], key=lambda l: l["size"])["digest"])' |
                    xargs -I DIGEST curl -sSf -X DELETE $url/blobs/DIGEST
                """
            let tag = isBuilt ? "1-built" : "1"
            try Command("bash", ["-euo", "pipefail", "-c", script, "lose", source.registry.host, tag]).require()
            for mount in mounts { try source.compare(mount) }
            try node.expectHealthy()
        }

        @Test("no reader notices that chunkd has lost its catalogue")
        func lostCatalogue() throws {
            let source = try Source([("large", 6 << 20)])
            try source.index()
            let node = try source.node()
            let mount = try node.mount(source.reference)
            try node.killAgent()
            try Command.run("sh", "-c", "rm \(node.stateDirectory)/agent/catalogue.sqlite*")
            try node.startAgent()
            try source.compare(mount)
            try node.unmount(mount)
            #expect(try node.control(["image", "rm", source.reference]).status == 0)
        }

        @Test("layers whose media type names another compression are read, as containerd reads them")
        func mislabelled() throws {
            let source = try Source([("file", 3 << 20)])
            let script = """
                type=application/vnd.oci.image.manifest.v1+json url=http://$1/v2/test/ordinary/manifests/1
                curl -sSf -H "Accept: $type" $url | sed 's/tar+gzip/tar+zstd/g' |
                    curl -sSf -X PUT -H "Content-Type: $type" --data-binary @- $url
                """
            try Command("bash", ["-euo", "pipefail", "-c", script, "label", source.registry.host]).require()
            for isIndexed in [false, true] {
                if isIndexed { try source.index() }
                let node = try source.node()
                let mount = try node.mount(source.reference)
                #expect(try (node.stat().images.first?.residentChunks == 0) == isIndexed)
                try source.compare(mount)
                let copy = node.scratch.appending("copy")
                try source.control([
                    "image", "extract", source.reference, copy, "--plain-http", "--indexers",
                    source.authority + "/ca.crt",
                ])
                try source.compare(copy)
            }
        }

        @Test("a digest that stands for an image and its index mounts lazily, from a registry that lists no index")
        func pinned() throws {
            struct Made: Decodable { var imageIndexDigest: Digest }
            let source = try Source([("file", 1 << 20)])
            let text = try source.control([
                "image", "index", source.reference, "--in-index", "--plain-http", "--cert",
                source.authority + "/pipeline.crt",
                "--key", source.authority + "/pipeline.key", "-o", "json",
            ])
            let digest = try JSONDecoder().decode(Made.self, from: Data(text.utf8)).imageIndexDigest
            let other = try RegistryFixture.start()
            try Command.run(
                "skopeo", "copy", "--quiet", "--insecure-policy", "--preserve-digests", "--all",
                "--src-tls-verify=false", "--dest-tls-verify=false", "docker://\(source.reference)-lazy",
                "docker://\(other.host)/copy/app:1")
            let node = try source.node(registry: other)
            let mount = try node.mount("\(other.host)/copy/app@\(digest)")
            #expect(try node.stat().images.first?.residentChunks == 0, "a mount fetches no data")
            try source.compare(mount)
            try node.expectHealthy()
        }

        @Test("a trace of an ordinary image names its files, and the next mount fetches them without a reader")
        func traced() throws {
            struct Shown: Decodable {
                struct Run: Decodable { var file: String? }
                var chunks: UInt64
                var runs: [Run]
            }
            let source = try Source([("read", 3 << 20), ("unread", 24 << 20)])
            try source.index()
            let node = try source.node(without: [.hydration, .adaptiveReadAhead])
            let file = node.scratch.appending("app.trace")
            let target = try node.scratch.makeDirectory("recorded")
            let mount = "\(Programs.path("chunkctl")) mount --config \(node.configFile) \(source.reference) \(target)"
            let recorded = try node.control(
                ["trace", "record", source.reference, "--file", file],
                running: ["/bin/sh", "-c", "\(mount) && cat \(target)/data/read | wc -c"])
            #expect(recorded.status == 0, "\(recorded.text)\(recorded.errors)")
            try node.unmount(target)
            _ = try node.control(GarbageReply.self, "gc")
            let attached = try node.control(["trace", "attach", source.reference, file])
            #expect(attached.status == 0, "\(attached.errors)")
            let trace = try node.control(Shown.self, "trace", "show", source.reference)
            #expect(!trace.runs.isEmpty && trace.runs.allSatisfy { $0.file == "/data/read" }, "\(trace)")

            let again = try node.mount(source.reference)
            let hasCome = try Wait.until(.seconds(20)) {
                try node.stat().images.first?.residentChunks == trace.chunks
            }
            #expect(hasCome, "the trace was not replayed: \(node.agentLog.suffix(2000))")
            try source.compare(again)
            try node.expectHealthy()
        }

        /// Numbers of a file with the checkpoints of a layer: its checkpoints, then its stops.
        enum InvalidCheckpoints: String, CaseIterable, Sendable {
            /// The layer ends before its first chunk.
            case tooEarly
            /// There are no such chunks.
            case beyondTheEnd
            /// A window cannot be decompressed.
            case badWindow

            var bytes: [UInt8] {
                let second: [[UInt64]] = self == .beyondTheEnd ? [[4_000_000_000, 1 << 40, 900, 1000]] : []
                let checkpoints = [[0, 0, 0, 500]] + second
                var out = Array("CHKDPLC2".utf8) + Self.little(UInt64(checkpoints.count), 4) + Self.little(1, 4)
                for checkpoint in checkpoints {
                    out +=
                        Self.little(checkpoint[0], 4) + checkpoint[1...].flatMap { Self.little($0, 8) }
                        + Self.little(0, 4)
                    out += self == .badWindow ? Self.little(8, 8) : Self.little(0, 8)
                }
                return out + Self.little(1, 4) + Self.little(400, 8) + (self == .badWindow ? Self.little(0, 8) : [])
            }

            private static func little(_ value: UInt64, _ size: Int) -> [UInt8] {
                (0..<size).map { $0 < 8 ? UInt8(truncatingIfNeeded: value >> (8 * UInt64($0))) : 0 }
            }
        }

        @Test("places that lie cost time and no read", arguments: InvalidCheckpoints.allCases)
        func checkpoints(_ lie: InvalidCheckpoints) throws {
            let source = try Source()
            try source.index()
            let node = try source.node()
            let mount = try node.mount(source.reference)
            try node.killAgent()
            let content = node.stateDirectory + "/agent/content/"
            let files = try BytePath(content).entries().map { String(decoding: $0, as: UTF8.self) }.filter {
                $0.hasSuffix(".places")
            }
            #expect(!files.isEmpty)
            for name in files {
                let file = try File(path: content + name, flags: O_WRONLY | O_TRUNC)
                try lie.bytes.withUnsafeBytes { try file.writeAll($0, at: 0) }
            }
            try node.startAgent()
            try source.compare(mount)
            try node.expectHealthy()
        }

        @Test("an index of an unknown authority is not believed: the image comes as a whole")
        func untrusted() throws {
            let source = try Source([("file", 1 << 20)])
            try source.index()
            let other = source.images.scratch.appending("other")
            try source.control(["pki", "init", other, "--trust-domain", "test.local"])
            let node = try source.node(trusting: other)
            let mount = try node.mount(source.reference)
            let image = try #require(try node.stat().images.first)
            #expect(image.residentChunks == image.chunks && image.chunks > 0)
            try source.compare(mount)
            try node.expectHealthy()
        }

        @Test("the cluster's indexer makes the index of an image that a node had to fetch whole, for all later nodes")
        func indexer() throws {
            let cluster = try Cluster(nodes: 3, settings: ["indexer: {address: \"10.77.0.2:4713\"}"])
            let image = try cluster.makeContainerImage("app", megabytes: 16)
            try cluster.script("indexer", ["start"])
            try cluster.mount(1, image.oci)
            #expect(try cluster.images(1).first?.blobs.allSatisfy { $0.residentChunks == $0.chunks } == true)
            let log = cluster.directory + "/indexer.log"
            let isMade = Wait.until(.seconds(30)) { TemporaryDirectory.text(of: log).contains("index created") }
            #expect(isMade, "\(TemporaryDirectory.text(of: log))")
            try cluster.mount(2, image.oci)
            #expect(
                try cluster.images(2).first?.blobs.contains { $0.residentChunks > 0 } == false, "it came as a whole")
            let sums = try Command.run(
                "sh", "-c",
                "cd \(cluster.path(2, "mnt")); cat bin/busybox >/dev/null; find data -type f | LC_ALL=C sort | xargs sha256sum"
            )
            #expect(sums.replacing("  data", with: "  /data") == image.sums)
            #expect(try cluster.metric(1, "chunkd_lazy_indexes_total", ["result": "asked"]) == 1)
            // Node 2 tells others in its own time that it has the image.
            var fromIndexer = 0.0
            let isShared = try Wait.until(.seconds(30)) {
                let before = fromIndexer
                try cluster.mount(3, image.oci)
                fromIndexer = try cluster.metric(3, "chunkd_image_part_bytes_total", ["source": "indexer"])
                try cluster.exec(3, "umount", cluster.path(3, "mnt"))
                try cluster.exec(3, "image", "rm", image.oci)
                return fromIndexer == before
            }
            #expect(isShared, "the index comes from the indexer, not from node 2")
        }
    }
}

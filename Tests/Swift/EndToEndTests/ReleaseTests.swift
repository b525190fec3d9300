import ContainerTestSupport
import Containerd
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import OCISpec
import Snapshotter
import TestSupport
import Testing

extension EndToEnd {
    /// Tests/Releases/README.md describes the stored data.
    @Suite("Earlier releases")
    struct Releases {
        private static let root = Checkout.path(".")
        private static let releases = ((try? Directory.names(root + "/Tests/Releases")) ?? [])
            .filter { $0.first?.isNumber == true }.sorted()

        private func script(_ path: String, _ arguments: String...) throws -> String {
            var command = Command("\(Self.root)/\(path)", arguments)
            command.environment = ["CHUNKD_PROGRAMS": Programs.directory]
            command.limit = .seconds(600)
            return try command.require()
        }

        @Test("what older releases stored opens too", arguments: Array(releases.dropLast()))
        func storedEarlier(_ release: String) throws {
            try stored(release)
        }

        @Test("what a release stored opens, byte for byte", arguments: Array(releases.suffix(1)))
        func stored(_ release: String) throws {
            #expect(Self.releases.count >= 2)
            let archive = "\(Self.root)/Tests/Releases/\(release)/stored.tar.xz"
            let said = try script("Tests/Releases/stored", "check", Programs.directory, archive)
            #expect(said.hasSuffix("ok: all stored data\n"))
        }

        @Test("a dry run unmounts nothing, and --socket is all that mount needs to know of a node")
        func mounting() throws {
            let images = try Images()
            let node = try Node([images.registry])
            let tree = try images.plainTree("tree", [("a", 100_000)])
            try node.build(tree, to: images.reference("app"))
            let socket = node.runDirectory + "/control.sock"
            let target = try node.scratch.makeDirectory("target")
            defer { try? Mount.unmount(target, lazily: true) }
            let mount = ["mount", images.reference("app"), target, "--socket", socket, "--config", "/dev/null"]

            // Other users could give any mount that path.
            try #require(chmod(node.stateDirectory, 0o777) == 0)
            #expect(try Command(Programs.path("chunkctl"), mount).run().errors.contains("stateDir"))
            try #require(chmod(node.stateDirectory, 0o755) == 0)
            try Command(Programs.path("chunkctl"), mount).require()
            try images.compare(tree, target)
            try Mount.unmount(target)

            let digest = try #require(try node.stat().images.first).manifestDigest
            for dryRun in [true, false] {
                let reply = try Command.run(
                    "curl", "-sSf", "--unix-socket", socket, "http://chunkd/v1/umounts", "--data",
                    #"{"manifestDigest": "\#(digest)", "dryRun": \#(dryRun)}"#)
                #expect(try JSONDecoder().decode(UmountReply.self, from: Data(reply.utf8)).released == !dryRun)
                #expect(try node.stat().images.map(\.mounted) == [dryRun])
            }
        }

        @Test("the digest that a build of several platforms prints names the image on a node")
        func indexDigest() throws {
            let images = try Images()
            let node = try Node([images.registry])
            let tree = try images.plainTree("tree", [("a", 100_000)])
            struct Built: Decodable { let manifestDigest: String }
            let index = try node.control(
                Built.self, "image", "build", tree, images.reference("app"), "--platform", "linux/amd64",
                "--platform", "linux/arm64"
            ).manifestDigest
            try node.unmount(try node.mount(images.reference("app")))
            try node.stopAgent()
            try node.startAgent()
            let manifest = try #require(try node.stat().images.first).manifestDigest
            try #require("\(manifest)" != index)
            for name in [index, String(index.dropFirst(7).prefix(12)), images.reference("app") + "@" + index] {
                #expect(try node.control(PinReply.self, "pin", name).manifestDigest == manifest)
                #expect(try node.stat().images.map(\.pinned) == [true])
                #expect(try node.control(PinReply.self, "unpin", name).pinned == false)
            }
            try images.compare(tree, try node.mount(index))
        }

        @Test("chunkd exports chunksnap's counters")
        func snapshotMetrics() async throws {
            let cluster = try Cluster(nodes: 1, settings: ["snapshotter: {enabled: true}"])
            let image = try cluster.build(megabytes: 1)
            try cluster.mount(1, image)
            let manifest = try #require(try cluster.images(1).first).manifestDigest
            let client = SnapshotsClient(socket: cluster.path(1, "run/snapshotter.sock"))
            func layer(_ name: String, of reference: String, _ manifest: String) -> WirePrepareRequest {
                var request = WirePrepareRequest()
                request.key = "extract " + name
                request.labels = [
                    "containerd.io/snapshot.ref": name, "containerd.io/snapshot/cri.image-ref": reference,
                    "containerd.io/snapshot/cri.manifest-digest": manifest,
                ]
                return request
            }
            let bootstrap = try JSONDecoder().decode(Manifest.self, from: Data(try cluster.manifest(of: image).utf8))
                .layers[0]
            await #expect(throws: (any Error).self) {
                try await client.prepare(layer("\(bootstrap.digest)", of: image, "\(manifest)"))
            }
            _ = try await client.prepare(layer("b", of: "no reference", "sha256:" + String(repeating: "0", count: 64)))
            await #expect(throws: (any Error).self) { try await client.mounts(WireKeyRequest()) }

            func counted() -> [Double?] {
                [
                    try? cluster.metric(1, "chunkd_snapshot_layers_skipped_total"),
                    try? cluster.metric(1, "chunkd_snapshot_undecided_total"),
                    try? cluster.metric(1, "chunkd_snapshot_errors_total", ["reason": "not_found"]),
                    try? cluster.metric(1, "chunkd_snapshot_errors_total", ["reason": "exists"]),
                ]
            }
            _ = Wait.until(.seconds(30)) { counted() == [1, 1, 1, 0] }
            #expect(counted() == [1, 1, 1, 0])
        }
    }
}

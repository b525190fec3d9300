import ControlAPI
import TestSupport
import Testing

extension EndToEnd {
    @Suite("The cluster keeps its own indexes")
    struct ClusterIndexes {
        private static let settings: [String] = ["indexer: {address: \"10.77.0.2:4713\"}"]

        private func log(_ cluster: Cluster) -> String {
            TemporaryDirectory.text(of: cluster.directory + "/indexer.log")
        }

        private func waitForIndexes(_ count: Int, _ cluster: Cluster) throws {
            let isMade: Bool = Wait.until(.seconds(40)) { log(cluster).ranges(of: "index created").count == count }
            try #require(isMade, "\(log(cluster))\(TemporaryDirectory.text(of: cluster.path(1, "agent.log")))")
        }

        private func uploadedBytes(_ cluster: Cluster) throws -> Double {
            let page: PrometheusText = try PrometheusText(
                try cluster.exec(1, "--", "curl", "-sf", "-m", "5", "http://10.77.0.2:4711/metrics"))
            return try #require(
                page.families.flatMap(\.samples).first { $0.name == "chunkd_indexer_received_bytes_total" }
            ).value
        }

        private func registryBytes(_ cluster: Cluster, _ image: ContainerImage) -> Double {
            Double(cluster.downloads(of: image.repository).reduce(0) { $0 + $1.bytes })
        }

        /// Mounts an image, and tells whether that downloaded no file data.
        private func mountsLazily(_ reference: String, on node: Int, _ cluster: Cluster) throws -> Bool {
            try cluster.mount(node, reference)
            return try cluster.images(node).flatMap(\.blobs).allSatisfy { $0.residentChunks == 0 }
        }

        private func remove(_ reference: String, on node: Int = 1, _ cluster: Cluster) throws {
            try cluster.exec(node, "umount", cluster.path(node, "mnt"))
            try cluster.exec(node, "image", "rm", reference)
        }

        private func expectFiles(of image: ContainerImage, on node: Int, _ cluster: Cluster) throws {
            let script: String = """
                cd \(cluster.path(node, "mnt")) && find . -type f | xargs cat >/dev/null &&
                    find data -type f | LC_ALL=C sort | xargs sha256sum
                """
            #expect(try Command.run("sh", "-c", script).replacing("  data", with: "  /data") == image.sums)
        }

        @Test(
            "nodes that start an image at once cost the registry one copy, and a later node reads it lazily from peers",
            arguments: [false, true])
        func together(isPrivate: Bool) throws {
            let cluster: Cluster = try Cluster(nodes: 4, settings: Self.settings, hasPrivateRegistry: isPrivate)
            let image: ContainerImage = try cluster.makeContainerImage("app", megabytes: 20)
            // Building the converted form has downloaded the image once.
            let copy: Double = registryBytes(cluster, image)
            try #require((20...24).contains(copy / Double(1 << 20)))
            try cluster.script("indexer", ["start"])

            let mounts: [ProcessFixture] = try (1...3).map { try cluster.tryToMount($0, image.oci) }
            for mount in mounts { try #require(mount.wait(atMost: .seconds(60)) == 0, "\(mount.log)") }
            try waitForIndexes(1, cluster)
            let name = "\(Cluster.registry)/\(image.repository)@sha256:"
            #expect(Wait.until(.seconds(30)) { log(cluster).contains(name) })
            let first: Double = registryBytes(cluster, image) / copy - 1
            #expect(first <= 1.1)
            #expect(try uploadedBytes(cluster) <= copy)

            #expect(try mountsLazily(image.oci, on: 4, cluster))
            try expectFiles(of: image, on: 4, cluster)
            let later: Double = registryBytes(cluster, image) / copy - 1 - first
            #expect(later <= 0.02)
            print("copies from the registry: \(first) for three nodes at once, \(later) for a later node")
        }

        @Test("an index that is deleted while the indexer runs is made again after the next full pull")
        func deleted() throws {
            let cluster: Cluster = try Cluster(nodes: 2, settings: Self.settings)
            let image: ContainerImage = try cluster.makeContainerImage("app", megabytes: 2)
            try cluster.script("indexer", ["start"])
            try cluster.mount(1, image.oci)
            try waitForIndexes(1, cluster)
            try remove(image.oci, cluster)
            try Command.run("find", cluster.directory + "/indexer/state/agent/indexes", "-type", "f", "-delete")

            #expect(try !mountsLazily(image.oci, on: 2, cluster))
            try waitForIndexes(2, cluster)
            try remove(image.oci, on: 2, cluster)
            #expect(try mountsLazily(image.oci, on: 1, cluster))
            try expectFiles(of: image, on: 1, cluster)
        }

        @Test("one node feeds an indexer that comes late, shares base layers, restarts and loses its cache")
        func alone() throws {
            let cluster: Cluster = try Cluster(nodes: 1, settings: Self.settings)
            let image: ContainerImage = try cluster.makeContainerImage("app", megabytes: 6)
            let copy: Double = registryBytes(cluster, image)
            #expect(try !mountsLazily(image.base, on: 1, cluster))
            try cluster.script("indexer", ["start"])
            try waitForIndexes(1, cluster)
            #expect(registryBytes(cluster, image) <= 2.02 * copy, "layers were downloaded again")

            // The base layers are only lazily on the node, which proves that it has them and uploads the others.
            try remove(image.base, cluster)
            #expect(try mountsLazily(image.base, on: 1, cluster))
            try cluster.exec(1, "umount", cluster.path(1, "mnt"))
            try cluster.mount(1, image.oci)
            try waitForIndexes(2, cluster)
            #expect(try uploadedBytes(cluster) <= copy)
            try remove(image.oci, cluster)
            try cluster.exec(1, "image", "rm", image.base)

            try cluster.script("indexer", ["stop"])
            try cluster.script("indexer", ["start"])
            #expect(try mountsLazily(image.oci, on: 1, cluster))
            try expectFiles(of: image, on: 1, cluster)
            try remove(image.oci, cluster)

            // The base layers stay on the node without their compressed form, and this node keeps their attestations.
            try cluster.exec(1, "prefetch", image.base)
            try cluster.script("indexer", ["stop"])
            try Command.run("rm", "-r", cluster.directory + "/indexer/state/agent/indexes")
            try cluster.script("indexer", ["start"])
            try cluster.scenario("restart", "1")
            let before: Double = registryBytes(cluster, image)
            try cluster.mount(1, image.oci)
            #expect(try Wait.until(.seconds(40)) { try uploadedBytes(cluster) > 0 })
            #expect(registryBytes(cluster, image) - before < 0.1 * copy, "base layers were downloaded for the indexer")

            // Once no node has them, the next full pull restores their indexes.
            try remove(image.oci, cluster)
            try cluster.exec(1, "image", "rm", image.base)
            try cluster.mount(1, image.oci)
            try waitForIndexes(1, cluster)
            try remove(image.oci, cluster)
            #expect(try mountsLazily(image.oci, on: 1, cluster))
        }
    }
}

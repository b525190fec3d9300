import ControlAPI
import FoundationEssentials
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Lazy indexes cost few requests, and are found among others")
    struct IndexLookups {
        private func node(_ registry: IndexRegistry, trusting signer: IndexSigner, without features: [Feature] = [])
            throws -> Node
        {
            var options: Node.Options = Node.Options()
            options.plainRegistries = [registry.host]
            options.gateArguments = ["--indexers", signer.authority]
            return try Node([], options, without: features)
        }

        private func metric(_ node: Node, _ name: String, _ label: String? = nil) throws -> Double {
            let text: String = try Command.run("curl", "-sf", "http://127.0.0.1:\(node.metricsPort)/metrics")
            return try PrometheusText(text).families.flatMap(\.samples)
                .filter { $0.name == name && (label == nil || $0.labels.first?.value == label) }
                .reduce(0) { $0 + $1.value }
        }

        /// Mounts an image, reads it, and removes it. Returns the requests up to the end of the trace lookup.
        @discardableResult
        private func start(
            _ image: String, layers: Int, on node: Node, _ registry: IndexRegistry, expecting result: String,
            location: SourceLocation = #_sourceLocation
        ) throws -> [String] {
            let lookups: Double = try metric(node, "chunkd_lazy_index_lookups_total", result)
            let replays: Double = try metric(node, "chunkd_trace_replays_total")
            try registry.takeRequests()
            let mount: String = try node.mount(image)
            #expect(
                try (node.stat().images.first?.residentChunks == 0) == (result == "found"), sourceLocation: location)
            try #require(try Wait.until(.seconds(20)) { try metric(node, "chunkd_trace_replays_total") > replays })
            let requests: [String] = try registry.takeRequests()
            #expect(
                try metric(node, "chunkd_lazy_index_lookups_total", result) == lookups + 1,
                "\(node.agentLog.suffix(1500))", sourceLocation: location)
            for number in 0..<layers {
                let text: String = TemporaryDirectory.text(of: "\(mount)/data\(number)")
                #expect(text == IndexRegistry.contents(ofLayer: number), sourceLocation: location)
            }
            try node.unmount(mount)
            #expect(try node.control(["image", "rm", image]).status == 0, sourceLocation: location)
            return requests
        }

        private func listings(_ requests: [String]) -> Int { requests.count { $0.contains("/referrers/") } }

        @Test("20 layers start with five requests, and an index of format 1 still works")
        func requests() throws {
            let (registry, signer): (IndexRegistry, IndexSigner) = (try IndexRegistry(), try IndexSigner())
            let image: String = try registry.addImage("app", layers: 20)
            try signer.index(image)
            let node: Node = try node(registry, trusting: signer, without: [.hydration])
            let requests: [String] = try start(image, layers: 20, on: node, registry, expecting: "found")
            // Manifest, config, referrers, the index's manifest, and its pack.
            #expect(requests.count == 5 && listings(requests) == 1, "\(requests)")

            try registry.convertToFormat1()
            let old: [String] = try start(image, layers: 20, on: node, registry, expecting: "found")
            #expect(old.count > 20 && listings(old) == 1)
        }

        @Test("no index, a refusal and a damaged index are told apart, and each ends in a full pull")
        func refusals() throws {
            let (registry, signer): (IndexRegistry, IndexSigner) = (try IndexRegistry(), try IndexSigner())
            let image: String = try registry.addImage("app", layers: 2)
            let node: Node = try node(registry, trusting: signer)
            try start(image, layers: 2, on: node, registry, expecting: "none")
            #expect(!node.agentLog.contains("refused"))
            try signer.index(image)

            try registry.set([.throttlesOnce])
            #expect(listings(try start(image, layers: 2, on: node, registry, expecting: "found")) == 2)
            for (trait, status) in [(IndexRegistry.Trait.throttlesReferrers, 429), (.requiresSignatures, 412)] {
                try registry.set([trait])
                #expect(listings(try start(image, layers: 2, on: node, registry, expecting: "refused")) == 1)
                let isLogged: Bool = node.agentLog.split(separator: "\n").contains {
                    $0.contains("lazy index was refused") && $0.contains("status \(status)")
                }
                #expect(isLogged, "\(node.agentLog.suffix(1500))")
            }
            try registry.set([.crowded])
            try start(image, layers: 2, on: node, registry, expecting: "found")
            try registry.damagePacks()
            try start(image, layers: 2, on: node, registry, expecting: "unusable")
        }

        @Test(
            "a node finds its signer's index behind another's",
            arguments: [[], [.withoutReferrers], [.forbidsReferrers, .immutableTags]] as [[IndexRegistry.Trait]])
        func signers(_ traits: [IndexRegistry.Trait]) throws {
            let registry: IndexRegistry = try IndexRegistry()
            try registry.set(traits)
            let (ours, theirs): (IndexSigner, IndexSigner) = (try IndexSigner(), try IndexSigner())
            let image: String = try registry.addImage("app", layers: 2)
            let node: Node = try node(registry, trusting: ours)
            try theirs.index(image)
            try start(image, layers: 2, on: node, registry, expecting: "untrusted")
            try ours.index(image)
            try theirs.renew()
            try theirs.index(image)
            try node.killAgent()
            try node.startAgent()
            try start(image, layers: 2, on: node, registry, expecting: "found")
            #expect(try metric(node, "chunkd_layers_total", "untrusted") == 0)
        }
    }

    @Suite("A node whose peers have an image needs only its documents and samples")
    struct MetadataAmongPeers {
        /// What the registry has answered to a node, other than with a challenge, a config or a sample.
        private func requests(of node: Int, _ cluster: Cluster) -> [Substring] {
            TemporaryDirectory.text(of: cluster.directory + "/registry.log").split(separator: "\n").filter {
                $0.hasPrefix("10.77.0.\(10 + node) ") && $0.contains("/v2/test/") && !$0.contains("\" 401 ")
                    && $0.firstMatch(of: #/blobs/.*" 20[06] (\d+) /#).map({ (Int($0.1) ?? .max) > 4096 }) != false
            }
        }

        /// Mounts an image, and returns the requests up to the end of the trace lookup.
        private func start(_ image: String, on node: Int, _ cluster: Cluster, trace: String) throws -> [Substring] {
            let before: Int = requests(of: node, cluster).count
            let replays: Double = try cluster.metric(node, "chunkd_trace_replays_total", ["outcome": trace])
            try cluster.mount(node, image)
            let hasEnded: Bool = try Wait.until(.seconds(20)) {
                try cluster.metric(node, "chunkd_trace_replays_total", ["outcome": trace]) > replays
            }
            try #require(hasEnded, "\(TemporaryDirectory.text(of: cluster.path(node, "agent.log")).suffix(2000))")
            return Array(requests(of: node, cluster).dropFirst(before))
        }

        private func remove(_ image: String, from node: Int, _ cluster: Cluster) throws {
            try cluster.exec(node, "umount", cluster.path(node, "mnt"))
            try cluster.exec(node, "image", "rm", image)
        }

        @Test("index and trace come from a peer, also one that shares base layers or has restarted")
        func manifestOnly() throws {
            let cluster: Cluster = try Cluster(nodes: 2, without: [.hydration], hasPrivateRegistry: true)
            let image: ContainerImage = try cluster.makeContainerImage("app", megabytes: 2)
            try Command.run(Programs.path("chunkctl"), "pki", "issue", cluster.authority, "pipeline", "--indexer")
            for reference in [image.base, image.oci] {
                try cluster.exec(
                    1, "image", "index", reference, "--cert", cluster.authority + "/pipeline.crt", "--key",
                    cluster.authority + "/pipeline.key")
            }
            try cluster.mount(1, image.base)
            try cluster.exec(1, "umount", cluster.path(1, "mnt"))
            _ = try start(image.oci, on: 1, cluster, trace: "absent")

            var found: [Substring] = try start(image.oci, on: 2, cluster, trace: "absent")
            #expect(found.count == 1 && found.first?.contains("/manifests/1 ") == true, "\(found)")
            #expect(try cluster.images(2).flatMap(\.blobs).allSatisfy { $0.residentChunks == 0 })
            let script: String = "cd \(cluster.path(2, "mnt")); find data -type f | LC_ALL=C sort | xargs sha256sum"
            #expect(try Command.run("sh", "-c", script).replacing("  data", with: "  /data") == image.sums)
            try remove(image.oci, from: 2, cluster)

            // A restart keeps the index, and forgets that there is no trace.
            try cluster.scenario("restart", "1")
            try #require(try Wait.until(.seconds(30)) { try cluster.seeEachOther([1, 2]) })
            let isFromPeer: Bool = try Wait.until(.seconds(30)) {
                found = try start(image.oci, on: 2, cluster, trace: "absent")
                try remove(image.oci, from: 2, cluster)
                // The manifest, and the listing in which there is no trace.
                return found.count <= 2 && !found.contains { $0.contains("/blobs/") }
            }
            #expect(isFromPeer, "\(found)")

            // An image of chunkd's own, with a trace.
            let trace: String = cluster.scratch.appending("app.trace")
            try cluster.exec(1, "umount", cluster.path(1, "mnt"))
            try cluster.mount(1, image.converted)
            try cluster.script(
                "exec",
                [
                    "1", "--", Programs.path("chunkctl"), "trace", "record", image.converted, "--file", trace,
                    "--config", cluster.path(1, "config.yaml"), "--", "cksum", cluster.path(1, "mnt/bin/busybox"),
                ])
            try cluster.exec(1, "trace", "attach", image.converted, trace)
            try cluster.exec(1, "umount", cluster.path(1, "mnt"))
            _ = try start(image.converted, on: 1, cluster, trace: "replayed")
            let isShared: Bool = try Wait.until(.seconds(30)) {
                found = try start(image.converted, on: 2, cluster, trace: "replayed")
                try remove(image.converted, from: 2, cluster)
                return found.count == 1
            }
            #expect(isShared, "\(found)")
        }
    }
}

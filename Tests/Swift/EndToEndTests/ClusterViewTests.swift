import ChunkCore
import ControlAPI
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("The cluster view")
    struct ClusterView {
        private static let registry = "10.77.0.2:5000"

        @Test("any node sees traffic, images and preheating, but no private name that it cannot pull")
        func seenFromEveryNode() throws {
            // Node 2 is alone in zone b. Node 3 has no registry password.
            let cluster = try Cluster(
                nodes: 3, without: [.hydration, .adaptiveReadAhead], zones: ["a", "b"], hasPrivateRegistry: true)
            for node in 1...3 {
                let config = cluster.path(node, "config.yaml")
                let lists = "  public: [\"\(Self.registry)/open/*\"]\\n  unshared: [\"\(Self.registry)/hidden/*\"]"
                let preheat = "preheat: {file: \(cluster.path(node, "tls/preheat"))}"
                try Command.run("sed", "-i", "s|^cluster:|\(preheat)\\n&\\n\(lists)|", config)
                try cluster.replace(node, "preheat", with: "[]\n")
                if node == 3 { try Command.run("sed", "-i", "s/, username: [^}]*//", config) }
            }
            try cluster.scenario("restart", "all")
            try #require(try Wait.until(.seconds(60)) { try cluster.seeEachOther([1, 2, 3]) })

            let secret = try cluster.build(megabytes: 16)
            let (open, hidden) = (try build("open/app:1", cluster), try build("hidden/app:1", cluster))
            for image in [secret, open, hidden] { try cluster.exec(1, "prefetch", image) }
            try cluster.mount(2, secret)
            #expect(try cluster.read(2, megabytes: 0..<1).wait(atMost: .seconds(60)) == 0)
            try traffic(cluster, of: secret)
            try privacy(cluster, open: open)
            try preheating(cluster)

            let pid = try cluster.agentPid(2)
            kill(pid, SIGSTOP)
            defer { kill(pid, SIGCONT) }
            let partial = try view(cluster, 1) { $0.unanswered.map(\.name) == ["node-2"] }
            #expect(partial.nodes.count == 2 && ["timeout", "dead"].contains(partial.unanswered[0].reason))
        }

        private func traffic(_ cluster: Cluster, of image: String) throws {
            // Read-ahead may still be running.
            let reply = try view(cluster, 2) { reply in
                try reply.nodes.map { Optional($0.counters.traffic) } == (1...3).map { try cluster.stat($0).traffic }
            }
            let second = reply.nodes[1].counters.traffic
            #expect(second.peerBytes > 0 && second.neverNeededBytes > 0)
            #expect(reply.totals.traffic.registryBytes > 16_000_000 && reply.totals.freeBytes > 0)
            #expect(reply.history.map(\.registryBytes).reduce(0, +) > 16_000_000)
            #expect(
                reply.zoneTraffic.map { $0.from + $0.to } == ["ab"] && reply.nodes[1].topPeers.map(\.node) == ["node-1"]
            )
            let row = try #require(reply.images.first { $0.references == [image] })
            #expect(row.nodes.map(\.node) == ["node-2", "node-1"] && row.completeCount == 1)
            let lines = try cluster.exec(2, "stat").split(separator: "\n")
            #expect(lines[0].hasPrefix("saving:") && lines[1].split(separator: " ") == ["health:", "healthy"])

            let socket = cluster.path(2, "run/control.sock")
            let maps: ResidencyReply = try cluster.decoded(
                try cluster.exec(2, "--", "curl", "-sf", "--unix-socket", socket, "http://chunkd/v1/residency"))
            #expect(maps.images.map { Set($0.cells) } == [[0, 100]])
        }

        private func privacy(_ cluster: Cluster, open: String) throws {
            // An error that names a private image.
            try cluster.replace(1, "preheat", with: "- \(Self.registry)/test/missing:1\n")
            let reply = try view(cluster, 3) { $0.nodes.count == 3 && $0.nodes[0].problems == ["preheat_failed"] }
            #expect(reply.images.map(\.references) == [[open], []] && reply.images.last?.manifestDigest == nil)
            #expect(reply.images.last?.nodeCount == 2 && reply.nodes[0].unlistedImages == 1)
            #expect(reply.preheat.map(\.reference) == [nil] && reply.preheat.first?.failedCount == 1)
            let guess: ClusterReply = try cluster.decoded(
                try cluster.findings(3, "images", "--cluster", Self.registry + "/test/tree:1", "-o", "json"))
            #expect(guess.images.isEmpty)

            // What node 3 receives, before its agent can filter anything.
            let (tls, file) = (cluster.path(3, "tls"), cluster.scratch.appending("report"))
            try cluster.exec(
                3, "--", "curl", "-sf", "--cacert", tls + "/ca.crt", "--cert", tls + "/node-3.crt", "--key",
                tls + "/node-3.key", "--connect-to", "::10.77.0.11:4710", "--noproxy", "*", "-o", file,
                "https://node-1/v1/report")
            let wire = Array(try readProcFile(file))
            func has(_ bytes: some Sequence<UInt8>) -> Bool { wire.firstRange(of: Array(bytes)) != nil }
            #expect(has(open.utf8) && !has("test/".utf8) && !has("hidden".utf8))
            let images = try cluster.stat(1).images
            #expect(images.count == 3)
            for image in images {
                #expect(has(image.manifestDigest.rawBytes) == (image.references == [open]))
                #expect(!has(image.manifestDigest.short.utf8))
            }
        }

        private func preheating(_ cluster: Cluster) throws {
            let (old, new) = (try build("test/model:1", cluster), try build("test/model:2", cluster))
            func list(_ image: String, on nodes: Int...) throws {
                for node in nodes {
                    try cluster.replace(node, "preheat", with: "- {image: \"\(image)\", zones: [b]}\n")
                }
            }
            func wait(for image: String, on node: Int) throws -> ClusterReply {
                try cluster.decoded(
                    try cluster.exec(node, "images", "--cluster", "--wait", "--timeout", "50s", image, "-o", "json"))
            }
            try list(old, on: 1, 2, 3)
            for node in [1, 3] {
                let reply = try wait(for: old, on: node)
                #expect(reply.preheat.flatMap(\.nodes).map { "\($0.node) \($0.state)" } == ["node-2 ready"])
                #expect(reply.images.map(\.completeCount) == (node == 1 ? [1] : []))
            }
            // The selected node still has the previous list, on which it is ready.
            try list(new, on: 1, 3)
            let early = try view(cluster, 1) { $0.nodes.count == 3 && $0.preheat.first?.reference == new }
            #expect(early.preheat[0].nodes.map(\.state) == ["outdated"])
            try list(new, on: 2)
            #expect(try wait(for: new, on: 1).images.map(\.completeCount) == [1])
        }

        private func build(_ name: String, _ cluster: Cluster) throws -> String {
            let tree = try cluster.scratch.makeDirectory(name.filter { $0.isLetter || $0.isNumber })
            try Command.run("sh", "-c", "head -c 300000 /dev/urandom >\(tree)/data")
            try cluster.exec(1, "image", "build", tree, "\(Self.registry)/\(name)")
            return "\(Self.registry)/\(name)"
        }

        private func view(_ cluster: Cluster, _ node: Int, until condition: (ClusterReply) throws -> Bool) throws
            -> ClusterReply
        {
            var reply = ClusterReply(node: "")
            let isMet = try Wait.until(.seconds(60)) {
                reply = try cluster.decoded(try cluster.exec(node, "stat", "--cluster", "-o", "json"))
                return try condition(reply)
            }
            try #require(isMet, "\(reply.nodes) \(reply.unanswered) \(reply.preheat)")
            return reply
        }
    }
}

import ControlAPI
import TestSupport
import Testing

extension EndToEnd {
    @Suite("A member of the cluster that may not pull an image")
    struct HostileMembers {
        /// The data that `cluster/scenarios/hostile-member` reports to have received.
        private struct Found: Decodable {
            struct Asked: Decodable {
                let chunks: Int
                let parts: Int
            }

            let asked: Asked
            let bytes: Int
        }

        private func result(_ cluster: Cluster) throws -> Found {
            try cluster.decoded(try cluster.script("scenarios/hostile-member", ["3", "result"]))
        }

        /// LOGIN MANIFEST: pulls an OCI image's layers through the node's mirror, as containerd does, and hashes them.
        private static let pull = """
            url=http://127.0.0.1:4712/v2/test/app registry=ns=\(Cluster.registry)
            layers=$(curl -sSf -u "$1" "$url/manifests/$2?$registry" | jq -r '.layers[].digest')
            for layer in $layers; do
                curl -sSf -u "$1" "$url/blobs/$layer?$registry" | sha256sum | grep -q "^${layer#sha256:}"
            done
            """

        private func pull(_ cluster: Cluster, _ node: Int) throws {
            let link = "registry/docker/registry/v2/repositories/test/app/_manifests/tags/1/current/link"
            let manifest = TemporaryDirectory.text(of: cluster.directory + "/" + link)
            let login = try #require(cluster.login)
            let words = ["pull", "\(login.user):\(login.password)", manifest]
            try cluster.script("exec", ["\(node)", "--", "bash", "-euo", "pipefail", "-c", Self.pull] + words)
        }

        @Test("claims to have it, listens, and asks everybody for what it hears: no byte of chunk, part or layer")
        func collects() throws {
            let cluster = try Cluster(
                nodes: 3, settings: Mirrors.settings, zones: ["a", "b"], hasPrivateRegistry: true)
            let image = try cluster.build(megabytes: 12)
            _ = try cluster.makeContainerImage("app", megabytes: 4)
            try cluster.mountAndRead(2, image).expectSuccess(.seconds(20))
            try pull(cluster, 2)

            // Node 1 is in the zone of node 3, and would ask it before node 2 for parts as well.
            try cluster.scenario("hostile-member", "3")
            // It claims the chunkd image's blob, that image's metadata, and the four layers that are large enough for a key
            // of their own. It learns of them gradually, among small layers and records that no pull asks for.
            var claims = 0
            let isBelieved = try Wait.until(.seconds(30)) {
                claims = try cluster.peer(3, of: 1)?.completeBlobs ?? 0
                let honest = try #require(try cluster.peer(2, of: 1))
                return claims >= max(6, honest.completeBlobs + honest.partialBlobs)
            }
            #expect(isBelieved, "node 1 knows \(claims) of node 3's claims")
            // Layers come first. After the chunks, node 1 may avoid node 3 as slow, or prefer node 2 as fast.
            try pull(cluster, 1)
            let isAskedForLayers = try Wait.until(.seconds(30)) { try result(cluster).asked.parts > 0 }
            #expect(isAskedForLayers)
            let ofLayers = try result(cluster).asked.parts
            // Peers are chosen by their measured speed, and one that was slow is avoided for a while. So a download may
            // take its metadata or its chunks from node 2 alone.
            let isAsked = try Wait.until(.seconds(60)) {
                try cluster.exec(1, "gc")
                // A reader's request is hedged after 50 ms, and may be canceled before it reaches node 3.
                try cluster.exec(1, "prefetch", image)
                return try Wait.until(.seconds(3)) {
                    let asked = try result(cluster).asked
                    // Chunk index, seek table and bootstrap.
                    return asked.chunks > 0 && asked.parts >= ofLayers + 3
                }
            }
            try cluster.mountAndRead(1, image).expectSuccess(.seconds(30))

            let found = try result(cluster)
            #expect(isAsked, "it was asked for too little to learn from: \(found)")
            #expect(found.bytes == 0)
            // The others go on among themselves.
            #expect(try cluster.stat(1).bytes(from: "peer") > 0)
            #expect(try #require(cluster.stat(1).mirror).bytesFromPeers > 0)
            #expect(try cluster.stat(1).reads.denied == 0)
        }
    }
}

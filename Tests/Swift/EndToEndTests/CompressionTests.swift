import ControlAPI
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Compression between peers")
    struct Compression {
        private static let size: Double = 14_888_896

        @Test("another zone and a reader on a slow link get compressed chunks, and the other counters stay raw")
        func fewerBytes() throws {
            // Node 2 is alone in zone b.
            let cluster = try Cluster(nodes: 3, without: [.hydration], zones: ["a", "b"])
            let tree = try cluster.scratch.makeDirectory("text")
            try Command.run("sh", "-c", "seq 2000000 >\(tree)/data")
            let image = "10.77.0.2:5000/test/text:1"
            try cluster.exec(1, "image", "build", tree, image)
            try cluster.exec(1, "prefetch", image)
            try cluster.removeBlobs()
            try cluster.scenario("rate", "3", "40mbit")

            for node in [2, 3] {
                try cluster.expectKnown(of: 1, to: node)
                if node == 2 { try cluster.exec(node, "prefetch", image) }
                try cluster.mount(node, image)
                try cluster.exec(node, "--", "cmp", tree + "/data", cluster.path(node, "mnt/data"))
                try cluster.expectFromPeers(atLeast: UInt64(Self.size), on: node)
                let wire = try cluster.metric(node, "chunkd_peer_received_wire_bytes_total")
                #expect(wire > 0 && wire < Self.size * (node == 2 ? 0.3 : 0.7), "node \(node)")
                #expect(try cluster.stat(node).integrity.mismatches == 0)
            }
            let sent = try cluster.metric(1, "chunkd_peer_sent_wire_bytes_total")
            let raw = try cluster.metric(1, "chunkd_peer_sent_bytes_total")
            #expect(sent > 0 && sent < raw && raw >= Self.size)
        }
    }
}

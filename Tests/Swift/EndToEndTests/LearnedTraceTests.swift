import ControlAPI
import FoundationEssentials
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Learned traces")
    struct LearnedTraces {
        /// The fields of `chunkctl trace show -o json` that the test checks.
        private struct Shown: Decodable {
            var chunks: UInt64
            var imageChunks: UInt64
        }

        @Test("a later node fetches what the first one read, without a reader or a command", arguments: [false, true])
        func laterNode(isNative: Bool) throws {
            let cluster = try Cluster(nodes: 2, without: [.hydration, .readAhead], hasPrivateRegistry: true)
            let image = try cluster.makeContainerImage("app", megabytes: 16)
            let reference = isNative ? image.converted : image.oci
            if !isNative { try cluster.index(reference, on: 1) }
            func read(_ node: Int) throws -> String {
                try Command.run(
                    "sh", "-c", "cd \(cluster.path(node, "mnt")); cat $(find data -type f | sort | head -1) | cksum")
            }
            try cluster.mount(1, reference)
            let sum = try read(1)
            var shown: Shown?
            let isLearned = try Wait.until(.seconds(30)) {
                let text = try? cluster.exec(1, "trace", "show", reference, "-o", "json")
                shown = try text.map { try JSONDecoder().decode(Shown.self, from: Data($0.utf8)) }
                return shown != nil
            }
            try #require(isLearned, "\(TemporaryDirectory.text(of: cluster.path(1, "agent.log")).suffix(2000))")
            let trace = try #require(shown)
            #expect(trace.chunks < trace.imageChunks)

            try cluster.mount(2, reference)
            let isReplayed = try Wait.until(.seconds(30)) {
                try cluster.metric(2, "chunkd_trace_replays_total", ["outcome": "learned"]) == 1
            }
            try #require(isReplayed, "\(TemporaryDirectory.text(of: cluster.path(2, "agent.log")).suffix(2000))")
            #expect(try cluster.images(2).flatMap(\.blobs).reduce(0) { $0 + $1.residentChunks } >= trace.chunks)
            #expect(try cluster.metric(2, "chunkd_trace_chunks_total") < Double(trace.imageChunks))
            #expect(try read(2) == sum)
            #expect(try cluster.stat(2).reads.denied == 0)
        }
    }
}

import TestSupport
import Testing

extension EndToEnd {
    @Suite("A distant registry")
    struct DistantRegistry {
        @Test("scattered reads bring their neighbors, and concurrent readers get the right bytes")
        func adaptive() throws {
            let cluster = try Cluster(nodes: 1)
            let image = try cluster.build(megabytes: 64)
            try cluster.scenario("delay", "registry", "100")
            try cluster.mount(1, image)
            let (original, mounted) = (cluster.scratch.appending("tree/data"), cluster.path(1, "mnt/data"))
            // Backward and far apart, so that no sequential reader is detected. A source is distant after a few responses.
            for megabytes in stride(from: 60, through: 0, by: -4)
            where try cluster.metric(1, "chunkd_read_ahead_chunks_total") == 0 {
                try Command.run("cmp", "-i", "\(megabytes)M", "-n", "1", original, mounted)
            }
            #expect(try cluster.metric(1, "chunkd_read_ahead_chunks_total") > 0)
            try Command.run("sh", "-c", "seq 0 4 60 | xargs -P 16 -I@ cmp -i @M -n 4M \(original) \(mounted)")
        }
    }
}

import ChunkCore
import FetchScheduling

/// Options of a run with one image and many cold nodes. Rates are in bytes per second.
package struct DistributionOptions: Sendable {
    package var nodes: Int
    package var seed: UInt64
    package var imageBytes = 1 << 30
    package var chunkBytes = 512 << 10
    /// Makes the nodes fetch metadata or whole layers: objects of this kind, of `chunkBytes` each. Nil for chunks.
    package var objects: PeerSearch.Kind?
    /// Share of the nodes that lie. A third of them send wrong bytes, a third never answer, and a third claim to have
    /// everything and have nothing.
    package var liars = 0.0
    package var zones = 1
    /// Rate of each node's link in each direction: 1 Gbit/s.
    package var nodeRate = 125e6
    /// Rate of the registry's link: 200 Mbit/s.
    package var registryRate = 25e6
    /// The registry's time to the first byte.
    package var registryLatency: Duration = .milliseconds(10)
    /// Mean time that a request waits in the registry's queue, in addition to the latency.
    package var registryQueue: Duration = .zero
    /// Mean time for which a node is kept off its CPU, which happens half of the time; nil for idle CPUs.
    package var cpuWait: Duration?
    /// Longest time from a mount until the node has the chunk index. Until then it neither reads nor serves.
    package var loading: Duration = .zero
    /// Makes the nodes read this many small files, all in the same order, instead of the whole image.
    package var files: Int?
    /// Rate of each connection to the registry; nil for no limit.
    package var connectionRate: Double?
    /// Whether the nodes prefetch the image instead of reading it.
    package var prefetches: Bool = false
    /// Number of requests that the registry answers at once. Further requests get status 429.
    package var registryRequests = 256
    /// All nodes mount within this many seconds.
    package var spread = 1.0
    /// Number of files that each node may have open. Its server limits its connections accordingly. chunkd raises its
    /// own limit to this number where it may.
    package var descriptors = 65_536
    /// Number of nodes that are killed while they fetch.
    package var crashes = 0
    /// Number of nodes whose large packets are dropped. They answer everything but requests for data.
    package var wrongMTUs: Int = 0
    /// The time at which a firewall forgets all connections, so that the responses under way are lost.
    package var connectionsForgotten: Duration?
    /// A fault of the nodes themselves, for the tests of the checkers.
    package var fault: Fault?
    /// The virtual time after which a run is abandoned.
    package var longest = Duration.seconds(3600)

    /// A fault of the nodes themselves that a checker must find.
    package enum Fault: CaseIterable, Sendable {
        /// The gate accepts any bytes.
        case unverified
        /// A reader of the first chunk is never answered.
        case forgottenMiss
        /// A reader of the first chunk is answered twice.
        case secondAnswer
        /// A reader of the first chunk is answered with an error.
        case failedRead
    }

    /// The tunables of all nodes.
    package var fetching = FetchLimits()
    package var selection = PeerSelector.Limits()

    package init(nodes: Int, seed: UInt64) {
        self.nodes = nodes
        self.seed = seed
    }

    var chunkCount: Int { (imageBytes + chunkBytes - 1) / chunkBytes }

    /// The chunks that each node reads, in order. A small file has one or two, which starts no sequential read-ahead.
    var reads: [Int] {
        guard let files else { return Array(0..<chunkCount) }
        var random = SplitMix64(seed: seed)
        let places = (0..<chunkCount / 4).shuffled(using: &random).prefix(files)
        return places.flatMap { $0 * 4...$0 * 4 + $0 % 2 }
    }
}

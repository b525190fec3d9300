import ChunkCore

/// Where image data came from since chunkd started, including the mirror's. Downloads count as transferred, but chunks
/// from peers count uncompressed.
package struct TrafficStat: Codable, Equatable, Sendable {
    package var registryBytes: UInt64 = 0
    package var peerBytes: UInt64 = 0
    /// From the web servers in `fetch.stores`.
    package var storeBytes: UInt64 = 0
    /// Uncompressed bytes of the current images that have not been downloaded. A shared blob counts once per node.
    package var neverNeededBytes: UInt64 = 0

    package init() {}

    package var downloadedBytes: UInt64 { registryBytes &+ peerBytes &+ storeBytes }
}

/// What registries, the Hub and buckets have sent, and what they would have sent without chunkd. It outlives restarts.
package struct Saving: Codable, Equatable, Sendable {
    /// The bodies of all their responses to chunkd, including those for peers and holders.
    package var sentBytes: UInt64
    /// The registry's size of each layer that was new to a node, and all that the mirror and the Hub service have served.
    package var plainBytes: UInt64

    package init(sentBytes: UInt64 = 0, plainBytes: UInt64 = 0) {
        self.sentBytes = sentBytes
        self.plainBytes = plainBytes
    }

    /// Both wrap around, because a peer can report any number.
    package static func + (left: Saving, right: Saving) -> Saving {
        Saving(sentBytes: left.sentBytes &+ right.sentBytes, plainBytes: left.plainBytes &+ right.plainBytes)
    }

    package static func - (left: Saving, right: Saving) -> Saving {
        Saving(sentBytes: left.sentBytes &- right.sentBytes, plainBytes: left.plainBytes &- right.plainBytes)
    }
}

/// Something that is wrong with a node now.
package struct HealthProblem: Codable, Equatable, Sendable {
    /// A stable identifier, such as `gate_unavailable`. Only this is sent to other nodes.
    package var code: String
    package var message: String

    package init(code: String, message: String) { (self.code, self.message) = (code, message) }
}

/// `POST /v1/cluster`.
package struct ClusterRequest: Codable, Equatable, Sendable {
    /// Limits `images` and `preheat` to at most 256 images: references, or prefixes of digests or ids.
    package var images: [String]?

    package init(images: [String]? = nil) { self.images = images }
}

/// Bytes that a node received from one peer.
package struct PeerTraffic: Codable, Equatable, Sendable {
    package var node: String
    package var bytes: UInt64

    package init(node: String, bytes: UInt64) { (self.node, self.bytes) = (node, bytes) }
}

/// Bytes that the nodes of one zone sent to those of another, or of the same one. Chunks count uncompressed.
package struct ZoneTraffic: Codable, Equatable, Sendable {
    package var from: String
    package var to: String
    package var bytes: UInt64

    package init(from: String, to: String, bytes: UInt64) { (self.from, self.to, self.bytes) = (from, to, bytes) }
}

/// What the nodes of one zone have received since they started, as it crossed the network.
package struct ZoneBytes: Codable, Equatable, Sendable {
    package var zone: String
    package var nodeCount: Int
    /// What they would have downloaded from registries without chunkd: the size of each layer that was new to a node.
    package var plainPullBytes: UInt64 = 0
    /// From all sources other than peers.
    package var originBytes: UInt64 = 0
    /// From peers in this zone, or without a known zone.
    package var sameZoneBytes: UInt64 = 0
    package var otherZoneBytes: UInt64 = 0

    package init(zone: String, nodeCount: Int) { (self.zone, self.nodeCount) = (zone, nodeCount) }

    package var wireBytes: UInt64 { originBytes &+ sameZoneBytes &+ otherZoneBytes }
}

/// The counters of one node, or their sums.
package struct ClusterCounters: Codable, Equatable, Sendable {
    package var traffic: TrafficStat = TrafficStat()
    package var blockedReaders: UInt64 = 0
    /// Reads that ended in EIO.
    package var failedReads: UInt64 = 0
    /// Failed requests to sources, including those that another source then served.
    package var fetchErrors: UInt64 = 0
    /// Cached chunks and mirrored blobs.
    package var cacheBytes: UInt64 = 0
    /// Free space on the cache's file system.
    package var freeBytes: UInt64 = 0

    package init() {}
}

/// A node that answered.
package struct ClusterNodeStat: Codable, Equatable, Sendable {
    package var name: String
    package var zone: String
    package var version: String
    package var uptimeSeconds: UInt64 = 0
    /// These three are as in the node's `stat`. They are nil without chunkgate.
    package var engine: String?
    package var kernelDefect: String?
    package var kernelFix: String?
    /// The codes of its `HealthProblem`s; empty if it is healthy.
    package var problems: [String] = []
    /// Why the chart's installer is not done on this node: at most 255 bytes.
    package var installerReason: String?
    package var counters: ClusterCounters = ClusterCounters()
    /// The four peers that it received the most from, in descending order.
    package var topPeers: [PeerTraffic] = []
    /// Its images that are missing from the reply, because they are unshared or exceed a limit.
    package var unlistedImages: Int = 0
    /// Nil unless it is a holder.
    package var retention: RetentionBudget?

    package init(name: String, zone: String, version: String) {
        (self.name, self.zone, self.version) = (name, zone, version)
    }
}

/// A member that did not answer, or a node of Kubernetes whose agent has not started.
package struct UnansweredNode: Codable, Equatable, Sendable {
    package var name: String
    package var zone: String
    package var version: String
    /// `dead`, `unreachable`, `timeout`, `refused`, `busy`, `invalid_response`, `not_asked` or `no_agent`.
    package var reason: String
    /// Why its agent's pod has not started, if the controller knows.
    package var installerReason: String?

    package init(name: String, zone: String, version: String, reason: String) {
        (self.name, self.zone, self.version, self.reason) = (name, zone, version, reason)
    }
}

/// How much of an image one node has. The name is that of the published schema; the node need not be a holder.
package struct ImageHolder: Codable, Equatable, Sendable {
    package var node: String
    package var residentBytes: UInt64

    package init(node: String, residentBytes: UInt64) { (self.node, self.residentBytes) = (node, residentBytes) }
}

/// An image that at least one node has.
package struct ClusterImage: Codable, Equatable, Sendable {
    /// Opaque, 64 hexadecimal digits.
    package var id: String
    /// Nil for a private image whose manifest this node does not have. `references` is then empty.
    package var manifestDigest: Digest?
    package var references: [String] = []
    package var rawBytes: UInt64 = 0
    /// As in `ImageSummary`; nil if no node has reported it.
    package var registryBytes: UInt64?
    package var nodeCount: Int = 0
    package var completeCount: Int = 0
    /// The least complete first. In a large cluster there may be fewer than `nodeCount`, unless one image is requested.
    package var nodes: [ImageHolder] = []
    /// Nil in a cluster without holders.
    package var retention: ImageRetention?

    package init(id: String) { self.id = id }
}

/// One node's progress on a preheat entry.
package struct PreheatProgress: Codable, Equatable, Sendable {
    package var node: String
    /// `pending`, `downloading`, `ready` or `failed`; `outdated` if the node does not list this image; `unverified` if
    /// it is ready with a private image that the registry could not identify.
    package var state: String
    /// Why the last attempt failed. Only the asking node's error is known.
    package var reason: String?
    package var residentBytes: UInt64 = 0
    /// 0 until the size is known.
    package var rawBytes: UInt64 = 0

    package init(node: String, state: String) { (self.node, self.state) = (node, state) }
}

/// A preheat entry, and the nodes that it selects.
package struct ClusterPreheat: Codable, Equatable, Sendable {
    /// Nil for an entry of other nodes whose image this node cannot name.
    package var reference: String?
    /// Whether the entry is in the asking node's list.
    package var listed: Bool = false
    package var nodeCount: Int = 0
    package var completeCount: Int = 0
    package var failedCount: Int = 0
    /// The mean progress of the nodes, 0...1.
    package var progress: Double = 0
    /// Failed nodes first, complete ones last. Limited like `ClusterImage.nodes`.
    package var nodes: [PreheatProgress] = []

    package init(reference: String?) { self.reference = reference }
}

/// The bytes that all nodes downloaded in one interval of ten seconds.
package struct TrafficSample: Codable, Equatable, Sendable {
    /// The start of the interval.
    package var unixSeconds: UInt64
    package var registryBytes: UInt64 = 0
    package var peerBytes: UInt64 = 0
    package var storeBytes: UInt64 = 0

    package init(unixSeconds: UInt64) { self.unixSeconds = unixSeconds }
}

/// Answer to `/v1/cluster`. A node without peers is a cluster of one.
package struct ClusterReply: Codable, Equatable, Sendable {
    /// The node that asked the others.
    package var node: String
    /// Time since the survey began. A recent one is reused.
    package var ageSeconds: Double = 0
    /// The sum of the nodes that answered. Nil from an older chunkd.
    package var saving: Saving?
    package var totals: ClusterCounters = ClusterCounters()
    /// Both sorted by name.
    package var nodes: [ClusterNodeStat] = []
    package var unanswered: [UnansweredNode] = []
    package var zoneTraffic: [ZoneTraffic] = []
    /// Sorted by name.
    package var zones: [ZoneBytes] = []
    /// The last 30 minutes, oldest first and without gaps. The last interval is still running.
    package var history: [TrafficSample] = []
    package var images: [ClusterImage] = []
    package var preheat: [ClusterPreheat] = []
    /// As in the `stat` of the node that asked the others.
    package var registryOutages: [RegistryOutage]?

    package init(node: String) { self.node = node }
}

/// Which parts of an image are on this node.
package struct ImageResidency: Codable, Equatable, Sendable {
    package static let maxCells: Int = 512

    package var manifestDigest: Digest
    package var references: [String]
    package var chunks: UInt64 = 0
    package var residentChunks: UInt64 = 0
    /// The chunks of all blobs in order, divided evenly into at most `maxCells` cells. Each is the percentage that is
    /// resident: 0 only if none is, and 100 only if all are.
    package var cells: [UInt8] = []

    package init(manifestDigest: Digest, references: [String]) {
        (self.manifestDigest, self.references) = (manifestDigest, references)
    }
}

/// Answer to `GET /v1/residency`: the 256 most recently used images, sorted by manifest digest.
package struct ResidencyReply: Codable, Equatable, Sendable {
    package var images: [ImageResidency]
    /// Nil if none is running.
    package var downloads: [DownloadStatus]?
    /// As in `stat`.
    package var recentPulls: [RecentPull]?

    package init(images: [ImageResidency]) { self.images = images }
}

import ChunkCore

/// `POST /v1/explain`: asks for the sources of chunks.
package struct ExplainRequest: Codable, Equatable, Sendable {
    /// An image by reference or manifest digest, a blob by digest, or a chunk by digest. It must be on this node or
    /// mounted.
    package var subject: String

    package init(subject: String) { self.subject = subject }
}

/// One node that has some of a blob, or wants it. The name is that of the published schema.
package struct ExplainedHolder: Codable, Equatable, Sendable {
    package var node: String
    package var zone: String
    /// `complete`, `partial` or `registered`, as the node itself says.
    package var state: String
    /// The probability that it has the chunk, 0...1.
    package var likelihood: Double
    /// Why it is skipped; nil when it may be used.
    package var skipped: String?

    package init(node: String, zone: String, state: String, likelihood: Double, skipped: String? = nil) {
        self.node = node
        self.zone = zone
        self.state = state
        self.likelihood = likelihood
        self.skipped = skipped
    }

    enum CodingKeys: String, CodingKey {
        case node, zone, state, likelihood
        case skipped = "passedOver"
    }
}

/// A source that would be asked. Sources are listed in the order in which they would be asked.
package struct ExplainedSource: Codable, Equatable, Sendable {
    /// `disk`, a node's name, or `registry/HOST`.
    package var source: String
    package var why: String

    package init(_ source: String, why: String) {
        self.source = source
        self.why = why
    }
}

/// One blob and one chunk of it.
package struct ExplainedBlob: Codable, Equatable, Sendable {
    package var blob: Digest
    package var chunks: UInt64
    package var residentChunks: UInt64
    /// `public`, `manifest` or `none`: the nodes that may have it.
    package var sharing: String
    /// The blob's name among peers; nil when it is not shared.
    package var wireID: String?
    /// The trackers: nodes that are asked at a mount for other interested nodes.
    package var trackers: [String] = []
    /// Number of nodes that have some of it or want it. `holders` lists at most 64 of them.
    package var interestedNodes: UInt64 = 0
    package var holders: [ExplainedHolder] = []
    /// The requested chunk, or else the first chunk that is not resident, or else the first chunk.
    package var chunk: UInt64
    package var chunkDigest: Digest?
    package var chunkBytes: UInt64?
    /// A file of the image that has data in the chunk; nil when it is not known.
    package var file: String?
    /// The segment: the part of the blob that one node fetches for the others.
    package var segment: UInt64?
    /// The sources for a reader that misses the chunk now, in order.
    package var sources: [ExplainedSource] = []

    package init(blob: Digest, chunks: UInt64, residentChunks: UInt64, sharing: String, chunk: UInt64) {
        self.blob = blob
        self.chunks = chunks
        self.residentChunks = residentChunks
        self.sharing = sharing
        self.chunk = chunk
    }
}

/// Why a layer was not pulled lazily.
package enum FullPullReason: String, CaseIterable, Sendable {
    case noIndex = "no_index"
    case untrustedIndex = "untrusted_index"
    case unusableIndex = "unusable_index"
    /// The indexer or the registry did not answer the lookup.
    case indexUnavailable = "index_unavailable"
    /// It can only be read from its beginning, and the registry alone would keep readers waiting for too long.
    case largeLayer = "large_layer"
}

/// Why a node downloaded a layer from the registry without asking peers.
package enum UnsharedReason: String, CaseIterable, Sendable {
    case noPeers = "no_peers"
    /// Its repository is in `cluster.unshared`.
    case policy
    /// Its repository is in `cluster.keyed`, so only nodes with the same image were asked.
    case keyed
    case noSpace = "no_space"
    /// The registry delivers a single piece sooner than peers are found.
    case smallPull = "small_pull"
}

/// One way to pull a layer or a model's file.
package struct ExplainedRoute: Codable, Equatable, Sendable {
    /// `lazy`, `peers` (rebuilt from their chunks) or `download`.
    package var method: String
    /// The repository of a download.
    package var repository: String?
    package var why: String
    /// Whether it delivered the layer.
    package var used: Bool

    package init(method: String, repository: String?, why: String, used: Bool) {
        self.method = method
        self.repository = repository
        self.why = why
        self.used = used
    }
}

/// How a layer came to this node, or why containerd pulled an image itself.
package struct ExplainedPull: Codable, Equatable, Sendable {
    /// The layer's diff ID; nil for an image that was left to containerd.
    package var layer: Digest?
    /// `lazy`, `peers` (rebuilt from their chunks), `download` or `containerd`.
    package var method: String
    /// `no_index`, `untrusted_index`, `unusable_index`, `index_unavailable` or `large_layer`; a sentence for `containerd`.
    package var whyNotLazy: String?
    /// `no_peers`, `policy`, `keyed`, `no_space` or `small_pull`; nil if peers were asked first.
    package var whyNotShared: String?
    /// The planned routes, in order; nil unless chunkd pulled the layer.
    package var routes: [ExplainedRoute]?

    package init(layer: Digest?, method: String, whyNotLazy: String? = nil, whyNotShared: String? = nil) {
        (self.layer, self.method, self.whyNotLazy, self.whyNotShared) = (layer, method, whyNotLazy, whyNotShared)
    }
}

/// Answer to `POST /v1/explain`.
package struct ExplainReply: Codable, Equatable, Sendable {
    package var subject: String
    /// The kind of the subject: `image`, `blob` or `chunk`.
    package var kind: String
    package var blobs: [ExplainedBlob]
    /// The layers that an image's pull added; nil unless it was among the last 256 since chunkd started.
    package var pull: [ExplainedPull]?
    /// The time and the sources of that pull; nil unless `stat` lists it.
    package var recentPull: RecentPull?
    /// True if the image's pull is still downloading the upper layers, or has ended without them; nil otherwise.
    package var lowerLayersOnly: Bool?
    /// Why the rest of a mounted image cannot be downloaded, such as its registry's refusal; nil if nothing prevents that.
    package var strandedReason: String?

    package init(subject: String, kind: String, blobs: [ExplainedBlob], pull: [ExplainedPull]? = nil) {
        self.pull = pull
        self.subject = subject
        self.kind = kind
        self.blobs = blobs
    }
}

/// `POST /v1/drain`.
package struct DrainRequest: Codable, Equatable, Sendable {
    /// Whether to fetch the missing chunks of mounted images, so that these images no longer need peers.
    package var hydrate: Bool

    package init(hydrate: Bool = true) { self.hydrate = hydrate }
}

/// Last line of `POST /v1/drain`.
package struct DrainReply: Codable, Equatable, Sendable {
    /// Number of mounted images. The next two fields count their chunks that were fetched now, and that could not be
    /// fetched.
    package var images: UInt64
    package var filledChunks: UInt64
    package var missingChunks: UInt64
    /// Whether the other nodes were told that this one is leaving; false when there are none.
    package var announced: Bool
    package var seconds: Double
    /// Number of shared images of which the holders have no complete copy; absent without holders.
    package var unretainedImages: UInt64?

    package init(images: UInt64, filledChunks: UInt64, missingChunks: UInt64, announced: Bool, seconds: Double) {
        self.images = images
        self.filledChunks = filledChunks
        self.missingChunks = missingChunks
        self.announced = announced
        self.seconds = seconds
    }
}

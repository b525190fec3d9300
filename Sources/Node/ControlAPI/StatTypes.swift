/// The chunks from one kind of source: `local` (another blob of this node), `registry` or `peer`.
package struct SourceStat: Codable, Equatable, Sendable {
    /// The source's name; for registries with the host, as in `registry/docker.io`.
    package var source: String
    package var chunks: UInt64
    /// Bytes as transferred: compressed data counts with its compressed size, except for chunks from peers.
    package var bytes: UInt64
    package var errors: UInt64
    /// Durations of one request; nil before the first.
    package var p50Seconds: Double?
    package var p99Seconds: Double?

    package init(
        source: String, chunks: UInt64, bytes: UInt64, errors: UInt64, p50Seconds: Double? = nil,
        p99Seconds: Double? = nil
    ) {
        self.source = source
        self.chunks = chunks
        self.bytes = bytes
        self.errors = errors
        self.p50Seconds = p50Seconds
        self.p99Seconds = p99Seconds
    }
}

/// An image or a source that is no longer used, and the reason.
package struct QuarantineStat: Codable, Equatable, Sendable {
    /// `image` or `source`.
    package var kind: String
    package var name: String
    package var reason: String

    package init(kind: String, name: String, reason: String) {
        self.kind = kind
        self.name = name
        self.reason = reason
    }
}

/// The number of times that one bounded reason occurred.
package struct ReasonCount: Codable, Equatable, Sendable {
    package var reason: String
    package var count: UInt64

    package init(reason: String, count: UInt64) {
        self.reason = reason
        self.count = count
    }
}

/// The reads as the gate saw them since it started.
package struct ReadStat: Codable, Equatable, Sendable {
    /// The engine: `fanotify`, `fuse`, `loop` or `tree`. Empty without chunkgate.
    package var engine: String = ""
    /// `short_reads`, `failed_reads`, `untested` or `skipped_events`; nil if chunkgate found no defect in the kernel.
    package var kernelDefect: String?
    /// Kernels that fix that defect.
    package var kernelFix: String?
    /// Bytes requested in events. Reads that the page cache answers, and reads of complete blobs, raise no events.
    package var bytesRead: UInt64 = 0
    package var events: UInt64 = 0
    package var hits: UInt64 = 0
    package var misses: UInt64 = 0
    /// Reads that ended in EIO.
    package var denied: UInt64 = 0
    package var blockedReaders: UInt64 = 0
    /// Age of the oldest read that waits now; 0 when there is none.
    package var oldestBlockedSeconds: Double = 0
    /// Time from miss to fill, over the last misses; nil before the first.
    package var missP50Seconds: Double?
    package var missP99Seconds: Double?

    package init() {}
}

/// Signs of damage. All must be zero, false or empty on a healthy node.
package struct IntegrityStat: Codable, Equatable, Sendable {
    /// Events raised by chunkgate's own accesses, which is a defect (docs/internals/kernel.md, law 6).
    package var selfEvents: UInt64 = 0
    /// Whether the fanotify group was lost while images were mounted. `chunkctl stat` exits 1 then.
    package var integrityGap = false
    /// Number of integrity gaps so far.
    package var integrityGaps: UInt64 = 0
    /// Number of chunks that were rejected as corrupt.
    package var mismatches: UInt64 = 0
    package var verifyFailures: UInt64 = 0
    package var quarantined: [QuarantineStat] = []

    package init() {}
}

/// OCI images pulled through the mirror since chunkd started. Bytes are those of whole blobs.
package struct MirrorStat: Codable, Equatable, Sendable {
    package var bytesFromPeers: UInt64 = 0
    package var bytesFromRegistries: UInt64 = 0
    /// Bytes served to containerd from this node's disk.
    package var bytesFromCache: UInt64 = 0
    package var bytesToPeers: UInt64 = 0
    /// Number of blobs that could not be fetched, so that containerd fell back to the registry.
    package var failures: UInt64 = 0
    /// Bytes on this node's disk, and their limit.
    package var cacheBytes: UInt64 = 0
    package var quotaBytes: UInt64 = 0

    package init() {}
}

/// The check of all chunks on disk: the present pass, or the last.
package struct ScrubStat: Codable, Equatable, Sendable {
    package var isRunning: Bool
    package var checkedBytes: UInt64
    package var damagedChunks: UInt64
    /// Number of damaged chunks that were fetched again.
    package var repairedChunks: UInt64
    /// Time since the last pass ended; nil before the first pass has ended.
    package var lastPassSecondsAgo: Double?

    package init(
        isRunning: Bool, checkedBytes: UInt64, damagedChunks: UInt64, repairedChunks: UInt64,
        lastPassSecondsAgo: Double? = nil
    ) {
        self.isRunning = isRunning
        self.checkedBytes = checkedBytes
        self.damagedChunks = damagedChunks
        self.repairedChunks = repairedChunks
        self.lastPassSecondsAgo = lastPassSecondsAgo
    }
}

/// Answer to `GET /v1/stat`.
package struct StatReply: Codable, Equatable, Sendable {
    package var uptimeSeconds: Double = 0
    package var gateConnected = false
    /// True on a node that runs without chunkgate; otherwise nil.
    package var mirrorOnly: Bool?
    package var gateRestarts: UInt64 = 0
    package var reads = ReadStat()
    /// Bytes from all `sources` outside the node.
    package var bytesFetched: UInt64 = 0
    /// Sorted by name.
    package var sources: [SourceStat] = []
    /// Share of the chunks from outside the node that came from peers, 0...1; nil before the first.
    package var offloadRatio: Double?
    /// Size of the content index: number of blobs, and memory.
    package var indexBlobs: UInt64 = 0
    package var indexBytes: UInt64 = 0
    package var images: [ImageSummary] = []
    package var graduatedBlobs: UInt64 = 0
    package var integrity = IntegrityStat()
    /// Sorted by reason.
    package var errors: [ReasonCount] = []
    /// Resident memory of chunkd.
    package var agentMemoryBytes: UInt64 = 0
    /// Bytes of resident chunks in the cache, and the high water mark of the quota (0: none).
    package var cacheBytes: UInt64 = 0
    package var quotaBytes: UInt64 = 0
    /// Nil unless OCI images are mirrored.
    package var mirror: MirrorStat?
    /// Nil when `scrub.enabled` is false.
    package var scrub: ScrubStat?
    /// Empty if the node is healthy.
    package var problems: [HealthProblem] = []
    /// Nil from an older chunkd.
    package var saving: Saving?
    package var traffic: TrafficStat = TrafficStat()
    /// Nil if none is running.
    package var downloads: [DownloadStatus]?
    /// The last 64 pulls, the newest first. Nil if there was none.
    package var recentPulls: [RecentPull]?
    /// Sorted by host; nil if there is none. They are no `problems`, since any pod can name a registry that does not exist.
    package var registryOutages: [RegistryOutage]?

    package init() {}
}

import ChunkCore

/// One reader that waits for a chunk now, and the state of the chunk.
package struct BlockedReader: Codable, Equatable, Sendable {
    /// The process id as chunkgate sees it; 0 when it is not known.
    package var pid: UInt32
    /// The name of its program, and its container, as far as chunkd can see its /proc.
    package var command: String?
    package var container: String?
    package var blockedSeconds: Double
    /// An image on this node that has the blob: its reference, or else its manifest digest.
    package var image: String?
    package var blob: Digest?
    package var chunk: UInt64
    package var chunkBytes: UInt64?
    /// The state of the chunk: `describing`, `locating`, `queued`, `backingOff`, `waitingForPeers`, `copying`,
    /// `fetching`, `writing`, `makingRoom`.
    package var step: String
    /// The current or next source: `disk`, `peer/NAME`, `registry/HOST`.
    package var source: String?
    /// The duration of the present request so far.
    package var sourceSeconds: Double?
    /// A second source that is tried in parallel, because the first is slow.
    package var secondSource: String?
    /// Number of requests to `source` so far.
    package var attempts: UInt64 = 0
    /// The sources tried so far, in order; at most eight.
    package var asked: [String] = []

    package init(pid: UInt32, blockedSeconds: Double, chunk: UInt64, step: String) {
        self.pid = pid
        self.blockedSeconds = blockedSeconds
        self.chunk = chunk
        self.step = step
    }
}

/// Answer to `GET /v1/faults`: the longest waits first. A reader that waits for several chunks is listed once per
/// chunk.
package struct FaultsReply: Codable, Equatable, Sendable {
    package var blocked: [BlockedReader]
    /// Whether the list is full, so that more readers may wait.
    package var isTruncated: Bool

    package init(blocked: [BlockedReader], isTruncated: Bool = false) {
        self.blocked = blocked
        self.isTruncated = isTruncated
    }

    enum CodingKeys: String, CodingKey {
        case blocked
        case isTruncated = "isCut"
    }
}

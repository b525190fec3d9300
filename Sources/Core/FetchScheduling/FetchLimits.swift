/// Limits of one `FetchScheduler`. `make simulate` shows how a change affects large clusters.
package struct FetchLimits: Sendable, Equatable {
    /// How long readers wait while sources are unreachable or throttled.
    package struct Outage: Sendable, Equatable {
        package let deadline: Duration
        /// The gate's usual deadline, which has to be extended before it is over.
        package let gateDeadline: Duration

        package init(deadline: Duration, gateDeadline: Duration) {
            self.deadline = deadline
            self.gateDeadline = gateDeadline
        }
    }

    // MARK: Sizes

    /// Bounds of `LinkEstimate.requestBytes`, the stored bytes of one registry range. A request costs a registry more
    /// than a few megabytes of body do. Bytes without room in the arena wait on the wire, see `SlotPool`.
    package var rangeBytes = 32 << 20
    package var minRangeBytes: Int = 4 << 20
    /// Raw bytes of one range from a peer: one segment of the rendezvous (`Rendezvous.segmentBytes`). Registry ranges
    /// of access traces are as short, so that they soon make way for readers.
    package var peerRangeBytes = 8 << 20
    /// Distance in stored bytes from the front of a range that is not for readers. A reader whose chunk is further
    /// behind gets a range of its own, since waiting would take longer than a request.
    package var joinBytes = 4 << 20

    // MARK: Requests in flight

    /// Whether sources are measured. The next four limits are those of a source that is slow or was not measured.
    package var adapts: Bool = true
    /// Ranges per repository for blocked readers, and as many for other nodes. A registry has twice as many, so that one
    /// hung repository cannot block the others.
    package var demandRanges = 8
    /// Ranges per repository for read-ahead, traces and background together. There are several so that their latencies
    /// overlap, and few so that the link stays free for readers.
    package var speculativeRanges = 3
    /// Ranges from all peers for readers, as many for other nodes, and as many for everything else.
    package var peerRanges = 16
    /// Ranges from one peer that has the chunks, for read-ahead, traces and background together. This keeps a slow
    /// peer free for readers.
    package var supplierRanges: Int = 4
    /// These limits grow with `LinkEstimate.requests` while the node has fewer ranges than this, and fewer bytes in
    /// them than `bytesInFlight`. Readers' ranges are counted separately.
    package var maxRanges: Int = 64
    package var bytesInFlight: Int { maxRanges * (8 << 20) }
    /// The limits of a repository do not grow beyond this, which an explicit `fetch.parallel` sets.
    package var maxRegistryRanges: Int = .max
    /// Limit of ranges from one peer that are not for readers. A peer serves 12 per node
    /// (`UploadAdmission.Limits.perPeer`), which leaves two for readers.
    package var maxPeerRanges: Int = 10
    /// An access trace is known demand, and its ranges are mostly short. Whatever the limits above, it may have this many
    /// at one registry or at all peers, while they have fewer bytes than the link brings in `traceTime`.
    package var traceRanges: Int = 16
    package var traceTime: Duration = .milliseconds(100)
    /// Takes the place of those bytes until the link is measured.
    package var firstTraceBytes: Int = 8 << 20
    /// Concurrent copies within the node. The limit keeps the gate free for readers.
    package var copies = 32
    /// Bytes that may be requested twice, in percent of the bytes that readers get from peers. For gzip,
    /// everything read from the checkpoint counts.
    package var hedgePercent = 10

    // MARK: Chunks in the scheduler

    /// Chunks that readers wait for: 32,768 × about 200 bytes = 6.5 MB.
    package var demandChunks = 32_768
    /// Chunks that other nodes wait for, and as many for read-ahead and background.
    package var otherChunks = 32_768

    // MARK: Time

    /// Longest time of a demand miss. The gate's own deadline is a little later. Peers have as long for a chunk that no
    /// reader here waits for.
    package var deadline = Duration.seconds(25)
    /// Replaces `deadline` as the time after which a reader's chunk fails; nil when reads do not wait through outages.
    package var outage: Outage?
    package var readerDeadline: Duration { outage?.deadline ?? deadline }
    /// Whether readers wait after a refusal as they do for a peer, since the next agent may have more sources.
    package var expectsSuccessor: Bool = false
    /// Time without a single chunk from any source after which a blob is reported as unavailable.
    package var unavailableAfter: Duration = .seconds(600)
    /// Time after which a reader is slow. Background work goes on then, since this reader's registry is in trouble and
    /// the others are not. If the reader waits for another chunk with the same bytes, its own image's sources are
    /// asked.
    package var slowAfter = Duration.seconds(2)
    /// Pause before all repositories are asked again, with up to a quarter of jitter. It doubles, up to `registryTurn`.
    package var firstBackoff = Duration.milliseconds(100)
    /// Time that a reader waits for one repository before the next one is asked as well. All of `OriginTable.limit`
    /// have their turn within the deadline.
    package var registryTurn: Duration { min(.seconds(3), deadline / 8) }
    /// The peers' part of a reader's deadline: 10 of 25 s, so that the registry has 15 s with its retries. It does not
    /// grow with a longer deadline. Of a shorter one it is three fifths, so that peers never use up all of it.
    package var peerTime: Duration { min(.seconds(10), deadline * 3 / 5) }

    // MARK: Failures

    /// Times that all repositories may fail before a chunk without a reader does. A reader's chunk has its deadline.
    package var attempts = 3
    /// Requests for one chunk to peers that gave nothing. After so many, a reader's chunk goes to the registry, and any
    /// other chunk pauses.
    package var peerTries = 16
    package var quarantine = QuarantineLimits()

    package init() {}
}

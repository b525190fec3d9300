import ChunkCore
import LinuxSystem

/// Bytes of consecutive chunks in a file.
package struct ChunkBytes: Sendable {
    /// The file, open until the last byte is sent, and read with pread(2). It should raise no pre-content events
    /// (opened before the file was marked, or handed over by the gate).
    package let file: File
    package let range: Range<UInt64>
    /// The sizes of the chunks that make up the range. Without them the bytes are never compressed.
    package let sizes: [Int]
    /// The bases that the client has named and proven, by the position in `sizes`.
    package let bases: [Int: DeltaBase]

    package init(file: File, range: Range<UInt64>, sizes: [Int] = [], bases: [Int: DeltaBase] = [:]) {
        self.file = file
        self.range = range
        self.sizes = sizes
        self.bases = bases
    }

    /// Each chunk by itself; nil when the sizes are not known.
    var chunks: [ChunkBytes]? {
        guard sizes.reduce(0, +) == range.count else { return nil }
        var end: UInt64 = range.lowerBound
        return sizes.enumerated().map { number, size in
            end += UInt64(size)
            return ChunkBytes(file: file, range: end - UInt64(size)..<end, bases: bases[number].map { [0: $0] } ?? [:])
        }
    }
}

/// The answer to a chunk request.
package enum ChunkAnswer: Sendable {
    /// The requested chunk and the resident chunks that follow it without a gap, at most `count` chunks and
    /// `PeerProtocol.maxAnswerBytes`. They are whole chunks in the blob's order. `ended` is called once, in every case,
    /// on any thread; it must not block.
    case found([ChunkBytes], residency: PeerResidency?, ended: @Sendable (_ isSent: Bool) -> Void = { _ in })
    /// The chunk is not here, or the id does not belong to this blob and number. An asker cannot tell these apart.
    case absent(PeerResidency?)
    /// This node is busy. `suppliers` are peers that got the chunk from here lately.
    case busy(retryAfter: Duration, suppliers: [NodeName])
    case refused(PeerDenial)
}

/// The reason why a peer does not get a chunk that is here. A closed set, sent as `Chunkd-Reason`.
package enum PeerDenial: String, Sendable, CaseIterable {
    /// The policy for the image's repository does not let it be shared.
    case policy
    /// This node is leaving.
    case leaving
    /// The peer sent wrong bytes, or asks for content that it cannot use.
    case distrusted
    /// The peer makes more requests per second than it may.
    case rate
}

/// Looks up chunks for peers. Safe from any thread; must not block.
package protocol ChunkSupplier: Sendable {
    /// Looks up (blob, number), compares the id of that chunk with `request.chunk`, and waits up to `request.wait` for
    /// one that is in flight here, or that `request.fetch` asks this node to get. The call is cancelled when the peer
    /// disconnects.
    func chunks(_ request: ChunkRequest, for peer: NodeName) async -> ChunkAnswer
    /// Looks up the file of a part, and waits up to `request.wait` for one that this node is fetching. `.found` has the
    /// whole file.
    func part(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer
    /// The resident chunks of a blob, and how many chunks it has. Nil when the blob is not known here, or `proof` is
    /// not the id of its first chunk.
    func residency(
        blob: WireID, proof: WireID, for peer: NodeName
    ) async -> (residency: PeerResidency, chunkCount: Int)?
}

/// Takes gossip from a peer. Safe from any thread; must not block.
package protocol GossipHandler: Sendable {
    /// One frame in, one frame out (may be empty); nil when the frame is malformed. At most
    /// `PeerProtocol.maxGossipBytes` each.
    func gossip(_ frame: [UInt8], from peer: NodeName) async -> [UInt8]?
}

/// Answers which other nodes are interested in blobs. Safe from any thread; must not block.
package protocol MountHandler: Sendable {
    /// Returns the interested nodes; nil when the request is malformed. The request and the answer have at most
    /// `PeerProtocol.maxMountBytes` each.
    func mount(_ request: [UInt8], from peer: NodeName) async -> [UInt8]?
}

/// Takes complaints about wrong bytes that this node sent. Safe from any thread; must not block.
package protocol ComplaintHandler: Sendable {
    /// Has the chunk checked on disk. Calls are limited per peer before they come here.
    func complaint(_ complaint: PeerComplaint, from peer: NodeName) async
}

/// Describes this node for the cluster view. Safe from any thread; must not block.
package protocol ReportSupplier: Sendable {
    /// An encoded `NodeReport`, the same for every peer; nil if none is available now.
    func report() async -> [UInt8]?
}

/// Takes the images that peers offer to a holder. Safe from any thread; must not block.
package protocol RetentionHandler: Sendable {
    /// The answer; nil if the request is malformed.
    func retain(_ request: [UInt8], from peer: NodeName) async -> [UInt8]?
}

/// One request that was answered, for counters. `outcome` is one of a closed set.
package struct PeerServed: Sendable {
    package enum Outcome: String, Sendable, CaseIterable {
        case sent, absent, busy, denied, malformed
        /// The connection was lost, or the peer did not take the answer in time.
        case lost
        /// The file could not be read.
        case unreadable
    }

    package let peer: NodeName
    package let kind: PeerCall.Kind
    /// The chunk request, if it was one. Within a trace, it has the span of this answer.
    package let request: ChunkRequest?
    /// The span that asked, within a trace.
    package let parent: SpanID?
    package let outcome: Outcome
    /// A further closed word: a denial, a parse error. Empty when there is nothing to add.
    package let detail: String
    /// Body bytes handed to the socket. Compressed chunks count with their raw size.
    package let bytes: UInt64
    /// The same bytes as they were sent.
    package let wireBytes: UInt64
    /// Time from the end of the request to the last byte handed to the socket.
    package let elapsed: Duration
}

/// Called for every answer, on any thread. It must not block.
package typealias PeerServedObserver = @Sendable (PeerServed) -> Void

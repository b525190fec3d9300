import ChunkCore

/// The urgency of a chunk for the asker: a reader waits, a reader will soon wait, or none does.
package enum PeerRank: String, Sendable, CaseIterable, Comparable {
    case demand, ahead, background

    private var order: Int {
        switch self {
        case .demand: 0
        case .ahead: 1
        case .background: 2
        }
    }

    /// The more urgent rank is the smaller one.
    package static func < (a: PeerRank, b: PeerRank) -> Bool { a.order < b.order }
}

/// A request for consecutive chunks of a blob. Value type.
package struct ChunkRequest: Sendable, Equatable {
    /// The name of the first chunk between asker and supplier. An asker that can make this name may have the blob.
    package var chunk: WireID
    package var blob: WireID
    /// The first chunk's number in the blob.
    package var at: Int
    /// Number of chunks wanted, the first included.
    package var count: Int
    package var rank: PeerRank
    /// Time that the answer may wait for a chunk that is not there yet.
    package var wait: Duration
    /// Whether the asked node should fetch the chunk, since the rendezvous names it.
    package var fetch: Bool
    /// The trace of the request and the span that asks. Nil when there was none, or none that could be parsed.
    package var trace: TraceContext?
    /// Nil when the asker takes only raw chunks.
    package var compression: CompressionOffer?
    /// It counts only beside `compression`.
    package var deltas: DeltaOffer?

    package init(
        chunk: WireID, blob: WireID, at: Int, count: Int = 1, rank: PeerRank = .demand, wait: Duration = .zero,
        fetch: Bool = false, trace: TraceContext? = nil, compression: CompressionOffer? = nil,
        deltas: DeltaOffer? = nil
    ) {
        self.chunk = chunk
        self.blob = blob
        self.at = at
        self.count = count
        self.rank = rank
        self.wait = wait
        self.fetch = fetch
        self.trace = trace
        self.compression = compression
        self.deltas = deltas
    }
}

/// A request for a whole file: a part that a mount needs before its first chunk (bootstrap, chunk index or seek table
/// of an image), or a blob of an OCI image. Value type.
package struct PartRequest: Sendable, Equatable {
    /// The name of the part between asker and supplier, made like the name of a chunk.
    package var part: WireID
    /// Its number among the image's parts, or among the blob's pieces. A part of a public image needs none, since its
    /// digest names it.
    package var at: Int?
    /// The image's first blob, or the OCI image. The nodes that are registered for it have the parts, or soon
    /// will.
    package var blob: WireID
    /// Time that the answer may wait for a part that is not there yet.
    package var wait: Duration
    /// Whether the asked node should fetch a blob of an OCI image, since the rendezvous names it.
    package var fetch: Bool
    /// The urgency. A mount waits for the parts of its image. Whole blobs are many and long, and readers of chunks come
    /// first.
    package var rank: PeerRank

    package init(
        part: WireID, at: Int?, blob: WireID, wait: Duration = .zero, fetch: Bool = false, rank: PeerRank = .demand
    ) {
        self.part = part
        self.at = at
        self.blob = blob
        self.wait = wait
        self.fetch = fetch
        self.rank = rank
    }
}

/// A complaint: "You sent me wrong bytes for this chunk." Value type.
package struct PeerComplaint: Sendable, Equatable {
    package let chunk: WireID
    package let blob: WireID
    package let at: Int

    package init(chunk: WireID, blob: WireID, at: Int) {
        self.chunk = chunk
        self.blob = blob
        self.at = at
    }
}

/// One request of the peer protocol: docs/internals/formats/peer-protocol.md. There is no path, URL or host in it.
package enum PeerCall: Sendable, Equatable {
    case chunks(ChunkRequest)
    /// Asks which chunks of a blob are resident; `proof` is the name of its first chunk.
    case residency(blob: WireID, proof: WireID)
    case part(PartRequest)
    case gossip
    case mount
    case complaint(PeerComplaint)
    case report
    /// Asks for bytes without meaning, to test the path.
    case probe
    /// Offers images to a holder. Only this request names repositories, in its body.
    case retain

    /// A label for metrics.
    package enum Kind: String, Sendable, CaseIterable {
        case chunks, residency, part, gossip, mount, complaint, report, probe, retain, unknown
    }

    package var kind: Kind {
        switch self {
        case .chunks: .chunks
        case .residency: .residency
        case .part: .part
        case .gossip: .gossip
        case .mount: .mount
        case .complaint: .complaint
        case .report: .report
        case .probe: .probe
        case .retain: .retain
        }
    }
}

/// Names and bounds of the peer protocol.
package enum PeerProtocol {
    /// Limit of path and query in bytes. `/v1/chunks/` + 64 + `?blob=` + 64 + two numbers take less than 190.
    package static let maxTargetBytes = 512
    /// Limit of chunks per request: a segment of 8 MiB in chunks of 128 KiB.
    package static let maxCount = 64
    /// Limit of an answer in bytes: two segments of 8 MiB. A supplier gives fewer chunks rather than more bytes.
    package static let maxAnswerBytes: UInt64 = 16 << 20
    /// The longest wait that is granted.
    package static let maxWait = Duration.seconds(30)
    /// Limit of the numbers of chunks in a blob (`Limits` of the chunk index allow fewer) and of parts in an image.
    package static let maxChunkNumber = 1 << 30
    /// Limit of a gossip frame in bytes, in both directions. `GossipCodec` neither makes nor accepts a longer one.
    package static let maxGossipBytes = 64 << 10
    /// Limit of a mount request, and of its answer, in bytes.
    package static let maxMountBytes = 64 << 10
    /// Limit of a request to a holder, and of its answer, in bytes: 4,096 layers take about 1 MiB.
    package static let maxRetainBytes: Int = 2 << 20
    /// Limit of residency bits in a header, in bytes: 2,048 chunks, 1 GiB of 512 KiB chunks.
    package static let maxHeaderBits = 256
    /// Limit of residency bits in a body, in bytes: 8 Mi chunks, 4 TiB of 512 KiB chunks.
    package static let maxResidencyBytes = 1 << 20
    /// Size of the answer to a probe. It is more than a jumbo frame.
    package static let probeBytes: Int = 12 << 10
    /// Limit of names in `Chunkd-Holders`.
    package static let maxSuppliers = 8

    package static let rankField = "Chunkd-Rank"
    package static let waitField = "Chunkd-Wait"
    package static let fetchField = "Chunkd-Fetch"
    package static let acceptField = "Chunkd-Accept"
    package static let linkRateField = "Chunkd-Link-Rate"
    package static let meteredField = "Chunkd-Metered"
    package static let basesField = "Chunkd-Bases"
    package static let encodingField = "Chunkd-Encoding"
    /// The value of `encodingField` for a body of `ChunkRecord`s.
    package static let recordsEncoding = "records"
    package static let residencyField = "Chunkd-Residency"
    package static let suppliersField = "Chunkd-Holders"
    package static let reasonField = "Chunkd-Reason"
    package static let chunksField = "Chunkd-Chunks"
    package static let starvedField = "Chunkd-Starved"
}

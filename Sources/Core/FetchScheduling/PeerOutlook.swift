import ChunkCore
import Gossip

/// What the content index does not say about peers that are worth waiting for: the blobs of those that may be
/// restarting, and which peers have answered that they lack a segment or a whole blob.
struct PeerOutlook: Sendable {
    private struct Departure {
        let peer: NodeName
        let record: ContentRecord
        let until: Duration
    }

    /// Limits of departures: 8,192 blobs × 4 peers × about 100 bytes = 3 MB.
    private static let maxBlobs: Int = 8192
    private static let maxPerBlob: Int = 4
    /// Limits of answers: 512 segments × 64 peers × about 50 bytes = 1.6 MB. They are only advice, so all are dropped at
    /// a limit.
    private static let maxSegments: Int = 512
    private static let maxPerSegment: Int = 64
    /// Limit of peers that disowned blobs: 64 × `maxBlobsPerPeer` × about 60 bytes = 2 MB.
    private static let maxDisowning: Int = 64
    private static let maxBlobsPerPeer: Int = 512

    private var departures: [WireID: [Departure]] = [:]
    private var absences: [SegmentNotes.Key: [NodeName: Duration]] = [:]
    private var disowned: [NodeName: [WireID: Duration]] = [:]

    mutating func noteDeparted(
        _ peer: NodeName, with records: [(blob: WireID, record: ContentRecord)], now: Duration, until: Duration
    ) {
        disowned[peer] = nil
        departures = departures.filter { $0.value.contains { now < $0.until } }
        for (blob, record) in records where record.fraction > 0 {
            guard departures[blob] != nil || departures.count < Self.maxBlobs else { continue }
            let others: [Departure] = departures[blob]?.filter { $0.peer != peer } ?? []
            departures[blob] =
                others.suffix(Self.maxPerBlob - 1) + [Departure(peer: peer, record: record, until: until)]
        }
    }

    /// The peers that had the chunk with at least this probability, and may still come back.
    func departed(chunk: Int, of count: Int, in blob: WireID, atLeast least: Double, now: Duration) -> [NodeName] {
        (departures[blob] ?? []).filter { now < $0.until && $0.record.probability(ofChunk: chunk, of: count) >= least }
            .map(\.peer)
    }

    mutating func noteAbsent(_ peer: NodeName, _ blob: WireID, segment: UInt64, until: Duration) {
        let key: SegmentNotes.Key = SegmentNotes.Key(blob: blob, segment: segment)
        if absences[key] == nil, absences.count >= Self.maxSegments { absences = [:] }
        if absences[key]?.count ?? 0 >= Self.maxPerSegment { absences[key] = nil }
        absences[key, default: [:]][peer] = until
    }

    func isAbsent(_ peer: NodeName, _ blob: WireID, segment: UInt64, now: Duration) -> Bool {
        absences[SegmentNotes.Key(blob: blob, segment: segment)]?[peer].map { now < $0 } ?? false
    }

    /// Notes that a peer which is listed with the blob does not know it.
    mutating func noteDisowned(_ blob: WireID, by peer: NodeName, until: Duration) {
        if disowned[peer] == nil, disowned.count >= Self.maxDisowning { disowned = [:] }
        if disowned[peer]?.count ?? 0 >= Self.maxBlobsPerPeer { disowned[peer] = nil }
        disowned[peer, default: [:]][blob] = until
    }

    /// Notes that a peer has sent a chunk of the blob. Returns whether it had disowned the blob.
    mutating func noteServed(_ blob: WireID, by peer: NodeName) -> Bool {
        disowned[peer]?.removeValue(forKey: blob) != nil
    }

    func isDisowned(_ blob: WireID, by peer: NodeName, now: Duration) -> Bool {
        disowned[peer]?[blob].map { now < $0 } ?? false
    }
}

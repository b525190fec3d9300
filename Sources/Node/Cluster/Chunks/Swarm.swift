import ChunkCore
import FetchScheduling
import Fetching
import Gossip
import Integrity
import LinuxSystem
import PeerNetwork

/// One blob that this node shares: its ids among peers, and the chunks that are here. A value.
struct Swarm {
    /// Among equals, the first kind is chosen. Older releases know only the first two.
    enum Kind: CaseIterable, Comparable { case publicImage, privateImage, layer }

    /// The blob's ids on the wire: one for all public images that have it, one for each private image, and those that it
    /// has as a layer, with the key for the names of its chunks. It is announced and given under each. Never empty, and sorted
    /// by kind.
    private(set) var ids: [(id: WireID, key: ManifestKey?, kind: Kind)]
    /// The id under which this node asks for chunks.
    var id: WireID { ids[chosen].id }
    var key: ManifestKey? { ids[chosen].key }
    private var chosen = 0
    /// The ids that were added last, and the time from which `chooseID` looks at all again.
    private var recent: [WireID] = []
    private var nextSurvey: Duration = .zero
    /// The ids that were added since the last announcement.
    var unannounced: [WireID] = []
    let layout: BlobLayout
    /// The backing file, for reading only; nil until the gate has given it.
    var file: File?
    /// The connection to the gate, and the handle, for which `file` was requested.
    var opened: (connection: UInt64, handle: UInt32)?
    /// Bit n%8 of byte n/8: chunk n is resident.
    var residency: [UInt8]
    private(set) var residentCount = 0
    /// Number of resident chunks in the last announcement; -1 before the first.
    var announced = -1
    /// The chunks that are on their way, with the time when each was last asked for.
    var inFlight: [Int: Duration] = [:]
    var introductions = Introductions()

    /// How long a chunk counts as being on its way after it was last asked for.
    static let inFlightFor = Duration.seconds(10)

    private static let maxRecent: Int = 16

    init(id: WireID, key: ManifestKey?, layout: BlobLayout) {
        ids = [(id, key, key == nil ? .publicImage : .privateImage)]
        self.layout = layout
        residency = [UInt8](repeating: 0, count: (layout.index.count + 7) / 8)
    }

    /// The place in `ids` that an id has, or would have.
    private func position(of id: WireID, _ kind: Kind) -> Int {
        let words = id.bigEndianWords
        return ids.firstSortedIndex { $0.kind == kind ? $0.id.bigEndianWords >= words : $0.kind > kind }
    }

    private func index(of id: WireID) -> Int? {
        Kind.allCases.lazy.map { position(of: id, $0) }.first { $0 < ids.count && ids[$0].id == id }
    }

    func isOfLayer(_ id: WireID) -> Bool { index(of: id).map { ids[$0].kind == .layer } ?? false }

    mutating func add(_ id: WireID, key: ManifestKey?, isOfLayer: Bool = false) {
        guard index(of: id) == nil else { return }
        let kind: Kind = isOfLayer ? .layer : key == nil ? .publicImage : .privateImage
        ids.insert((id, key, kind), at: position(of: id, kind))
        recent = recent.suffix(Self.maxRecent - 1) + [id]
        unannounced.append(id)
    }

    /// Removes an id, which must not be the last.
    mutating func remove(_ id: WireID) {
        guard let at: Int = index(of: id) else { return }
        ids.remove(at: at)
        chosen = at == chosen ? 0 : at < chosen ? chosen - 1 : chosen
        unannounced.removeAll { $0 == id }
    }

    /// Chooses the id under which another node has most of the blob. Among equals all nodes take the same, so that they
    /// divide the work. A base layer may have a thousand ids, so the older ones are looked at only once per second.
    mutating func chooseID(for own: NodeName, in index: ContentIndex, now: Duration = .zero) {
        guard ids.count > 1 else { return }
        let isSurvey: Bool = ids.count <= Self.maxRecent || now >= nextSurvey
        if isSurvey { nextSurvey = now + .seconds(1) }
        let places: [Int] = isSurvey ? Array(ids.indices) : ([0, chosen] + recent.compactMap(self.index(of:))).sorted()
        chosen = places[index.bestID(among: places.map { ids[$0].id }, besides: own) ?? 0]
    }

    var count: Int { layout.index.count }
    var isComplete: Bool { residentCount == count }

    func isResident(_ chunk: Int) -> Bool {
        chunk >= 0 && chunk < count && residency[chunk >> 3] >> UInt8(chunk & 7) & 1 == 1
    }

    /// The name by which `asker` requests the chunk from `supplier`; nil when there is no such chunk.
    /// - Parameter blob: the id in the request, if it is not our own.
    func name(of chunk: Int, in blob: WireID? = nil, asker: NodeName, supplier: NodeName) -> WireID? {
        guard chunk >= 0, chunk < count, let at: Int = index(of: blob ?? id) else { return nil }
        return WireID.name(of: layout.index[chunk].digest, key: ids[at].key, asker: asker, supplier: supplier)
    }

    /// Takes the gate's record of resident chunks.
    mutating func set(_ bits: [UInt8]) {
        guard bits.count == residency.count else { return }
        residency = bits
        // Bits after the last chunk have no meaning.
        if count & 7 != 0, let last = residency.indices.last { residency[last] &= UInt8((1 << (count & 7)) - 1) }
        residentCount = residency.reduce(0) { $0 + $1.nonzeroBitCount }
    }

    mutating func setResident(_ chunk: Int) {
        guard chunk >= 0, chunk < count else { return }
        inFlight[chunk] = nil
        guard !isResident(chunk) else { return }
        residency[chunk >> 3] |= 1 << UInt8(chunk & 7)
        residentCount += 1
    }

    /// Notes that a chunk is damaged. It is not offered until it is filled again.
    mutating func clear(_ chunk: Int) {
        guard isResident(chunk) else { return }
        residency[chunk >> 3] &= ~(1 << UInt8(chunk & 7))
        residentCount -= 1
    }

    /// Whether any chunk is on its way.
    func isFetching(_ now: Duration) -> Bool { inFlight.values.contains { now - $0 < Self.inFlightFor } }

    func isInFlight(_ chunk: Int, _ now: Duration) -> Bool {
        inFlight[chunk].map { now - $0 < Self.inFlightFor } ?? false
    }

    /// Consecutive resident chunks from `first` on: at most `limit`, and at most as many bytes as one answer may have.
    func run(from first: Int, limit: Int) -> Range<Int> {
        var end = first
        var bytes: UInt64 = 0
        while end < count, end - first < limit, isResident(end) {
            bytes += UInt64(layout.index[end].size)
            if bytes > PeerProtocol.maxAnswerBytes { break }
            end += 1
        }
        return first..<end
    }

    /// The residency of the chunks around one, for a peer.
    func window(around chunk: Int) -> PeerResidency? {
        PeerResidency(first: 0, bits: residency)?.window(around: chunk)
    }

    /// The record for other nodes.
    var record: ContentRecord {
        residentCount == 0 ? ContentRecord(.registered) : ContentRecord(residency: residency, chunkCount: count)
    }

    /// Whether enough has changed for a new announcement: an eighth of the blob, or the blob is complete now.
    var isNews: Bool {
        announced < 0 || (residentCount != announced && isComplete)
            || abs(residentCount - announced) >= max(1, count / 8)
    }
}

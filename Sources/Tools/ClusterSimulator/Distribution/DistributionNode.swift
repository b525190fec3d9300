import ChunkCore
import FetchScheduling
import Gossip
import HTTPTransfer
import PeerNetwork

/// One simulated node: the agent's real state machines, and substitutes for its gate, disk and reader.
final class DistributionNode {
    /// A range that this node is fetching.
    struct Incoming {
        let plan: RangePlan
        let source: Int
        let asked: Duration
        /// For a range from a peer: its lane in the connection budget, and how long the peer's first byte may take.
        var lane: ConnectionBudget.Lane?
        var timeout: Duration?
        var next: Int
        var firstByte: Duration?
        var bytes = 0
        var progress = 0
        /// Whether a firewall has forgotten its connection.
        var isCutOff: Bool = false

        var isToFetch: Bool { if case .peer(_, fetch: true) = plan.source { true } else { false } }
    }

    /// A range that this node sends to another node.
    struct Upload {
        let to: Int
        let request: DistributionMessage.Request
        /// The upload admission's ticket. It is nil until the first chunk is here, so that a waiting request does not
        /// take the place of an upload.
        var ticket: UInt64?
        var next: Int
        /// Number of chunks that were sent and have not arrived.
        var onTheWay = 0
        var progress = 0
    }

    /// The kinds of liars.
    enum Lie: Int, CaseIterable {
        case wrongBytes
        case stalling
        case claiming
    }

    let number: Int
    let name: NodeName
    let lie: Lie?
    var scheduler: FetchScheduler
    var selector: PeerSelector
    var index = ContentIndex()
    var introductions = Introductions()
    var admission = UploadAdmission()
    var detector: ReadAheadDetector
    var around: ReadAround
    var resident: [Bool]
    var residentCount = 0
    /// The content of each chunk that the simulated gate has written.
    var disk: [UInt64?]
    /// Number of chunks that were marked resident without the right bytes.
    var wrongChunks = 0
    var incoming: [UInt64: Incoming] = [:]
    /// Decides which requests to peers have a connection. Their number per peer is limited, as in a node's client.
    var requests = ConnectionBudget(limits: PeerClient.Limits().chunks)
    var uploads: [UInt64: Upload] = [:]
    var nextUpload: UInt64 = 1
    /// Uploads that wait for a chunk, in the order in which they came.
    var waiting: [Int: [UInt64]] = [:]
    /// The upload that a request of another node started.
    var uploadOf: [UploadKey: UInt64] = [:]
    /// The searches by object, and their open requests. A request to the registry is nil.
    var searches: [Int: PeerSearch] = [:]
    var sought: [UInt64: (number: Int, request: PeerSearch.Request?)] = [:]
    var hasSettled: Bool = false
    var prefetchStart: Duration?
    /// The time from which the scheduler is told of progress again.
    var nextSample: Duration = .zero
    /// The first chunk that a prefetch has not asked for.
    var nextWanted: Int = 0
    var toLocate: [ChunkKey] = []
    /// The reader's position in `DistributionOptions.reads`; nil before it begins.
    var reading: Int?
    var begun: Duration?
    /// The time from which it has the chunk index.
    var loaded: Duration = .zero
    var finished: Duration?
    /// Misses that were not answered yet.
    var misses: Set<Int> = []
    /// The announcements to trackers, and the number of resident chunks when the last one was noted.
    var announcements: Announcements
    var announced = 0
    /// Requests to trackers that were not answered yet.
    var calls: [UInt64: Announcements.Call] = [:]
    /// The number of the next request to a tracker. These numbers begin so high that no range has one of them.
    var nextCall: UInt64 = 1 << 32
    /// The requests to trackers that the mount waits for, their turn, and whether any tracker has named a node.
    var asked: Set<UInt64> = []
    var turn = 0
    var hasNames = false
    /// Whether a tracker refused or did not answer, so that another one had to replace it.
    var hasRetried = false
    /// The connection on which a request of another node came.
    var connectionOf: [UploadKey: UInt64] = [:]
    var isUp = true
    var hasWrongMTU: Bool = false

    struct UploadKey: Hashable {
        let to: Int
        let id: UInt64
    }

    init(number: Int, name: NodeName, lie: Lie?, layout: BlobLayout, seed: UInt64, options: DistributionOptions) {
        self.number = number
        self.name = name
        self.lie = lie
        scheduler = FetchScheduler(limits: options.fetching, seed: seed)
        scheduler.register(DistributionSimulation.blob, layout)
        selector = PeerSelector(own: name, limits: options.selection)
        announcements = Announcements(own: name, seed: seed)
        detector = ReadAheadDetector(chunkCount: layout.index.count, rawSize: layout.index.rawSize)
        around = ReadAround(
            chunkCount: layout.index.count, rawSize: layout.index.rawSize,
            maxBytes: ReadAheadDetector.Limits().maxAroundBytes)
        resident = [Bool](repeating: false, count: layout.index.count)
        disk = [UInt64?](repeating: nil, count: layout.index.count)
    }

    func isPending(_ chunk: Int) -> Bool {
        searches[chunk] != nil || scheduler.isPending(ChunkKey(DistributionSimulation.blob, chunk))
    }

    /// The residency of the chunks from this one on, as an answer contains it.
    func window(from chunk: Int) -> ResidencyWindow? {
        let first = chunk & ~7
        let count = min(256, resident.count - first)
        var bits = [UInt8](repeating: 0, count: (count + 7) / 8)
        for at in 0..<count where resident[first + at] { bits[at >> 3] |= 1 << UInt8(at & 7) }
        return ResidencyWindow(first: first, bits: bits)
    }

    var record: ContentRecord {
        residentCount == 0
            ? ContentRecord(.registered) : ContentRecord(residency: residency, chunkCount: resident.count)
    }

    var residency: [UInt8] {
        var bits = [UInt8](repeating: 0, count: (resident.count + 7) / 8)
        for at in resident.indices where resident[at] { bits[at >> 3] |= 1 << UInt8(at & 7) }
        return bits
    }
}

import ChunkCore
import FetchScheduling
import Gossip

/// A message on the simulated network: a request or an answer of the peer protocol or of a registry.
enum DistributionMessage {
    /// A request for consecutive chunks. `id` is the asker's number for the range.
    struct Request {
        let id: UInt64
        let chunks: Range<Int>
        let rank: FetchRank
        let fetch: Bool
        let wait: Duration
    }

    enum End: Equatable {
        /// All chunks that the node could give were sent.
        case over
        case absent(ResidencyWindow?)
        case busy(retryAfter: Duration, suppliers: [NodeName])
    }

    case ask(Request)
    /// One chunk of an answer; `content` stands for its bytes.
    case chunk(id: UInt64, chunk: Int, content: UInt64)
    case end(id: UInt64, End)
    case cancel(id: UInt64)
    /// Tells a tracker what a node has, and may ask which other nodes are interested.
    case mount(id: UInt64, Announcements.Call)
    case mounted(id: UInt64, [ContentIndex.Named])
    /// Asks a node which chunks it has: see `Introductions`.
    case introduction(id: UInt64)
    case residency(ResidencyWindow)
    /// The server accepted no connection for this request, or has too many requests like it.
    case refused(id: UInt64)
    case complaint(chunk: Int)

    /// The asker's number for a request.
    var id: UInt64? {
        switch self {
        case .ask(let request): request.id
        case .mount(let id, _), .introduction(let id): id
        default: nil
        }
    }

    /// Approximate bytes of an HTTP request, or of an answer's head, with its TLS record.
    static let headBytes = 400
    var byteCount: Int {
        switch self {
        case .ask, .complaint, .introduction: Self.headBytes
        case .residency(let window): Self.headBytes + window.bits.count
        // The request contains a signed record of about 1 KiB.
        case .mount(_, let call): Self.headBytes + 1024 + call.items.count * 100 + call.sought.count * 34
        case .refused: 40
        case .chunk: 0  // The payload is added by the sender.
        case .end(_, .absent): Self.headBytes + 64
        case .end: Self.headBytes / 2
        case .cancel: 80
        case .mounted(_, let named): Self.headBytes + named.reduce(0) { $0 + 8 + $1.record.byteCount }
        }
    }
}

/// The purpose of a timer in the simulation.
enum DistributionTimer {
    case mount(node: Int)
    /// A node asks its trackers once more.
    case again(node: Int, turn: Int)
    /// A tracker repeats its question to another tracker.
    case exchange(node: Int, Announcements.Call)
    /// A mount stops waiting for its trackers.
    case mounted(node: Int)
    /// The time that a tracker has to answer this request is over.
    case silent(node: Int, id: UInt64)
    /// A node checks whether it has something to tell its trackers.
    case announce(node: Int)
    /// A handshake is over, and the request that needed it is handled.
    case shaken(from: Int, to: Int, connection: UInt64, DistributionMessage)
    /// A connection is closed if its number of requests is still `since`.
    case unused(connection: UInt64, since: Int)
    /// A range counts as stalled if it is still at `progress`.
    case stall(node: Int, range: UInt64, progress: Int)
    /// An upload ends if it is still at `progress`, because the asker has waited long enough.
    case uploadEnd(node: Int, upload: UInt64, progress: Int)
    /// A node asks its trackers a second time, before it fetches whole layers.
    case settled(node: Int)
    /// The search for an object continues after a pause.
    case search(node: Int, Int)
    case crash(node: Int)
    /// A node begins the probes that are due, or gets the result of one.
    case probe(node: Int)
    case probed(node: Int, NodeName, PeerSelector.ProbeResult)
    case forgetConnections
    /// A request has reached the head of the registry's queue.
    case dequeued(node: Int, range: UInt64)
    /// The registry's limit per connection lets this chunk go.
    case paced(node: Int, range: UInt64, chunk: Int)
}

/// How each endpoint has answered requests for each blob. It is kept per blob, because a pull-through cache treats
/// the blobs that it has differently from those that it lacks. Pure.
struct BlobHistory {
    typealias Key = RedirectCache.Key

    /// Limit of blobs in each table. A full table starts again, which costs only time.
    static let maxBlobs: Int = 4096

    /// Blobs whose ranges may be requested in parallel. Every blob gets an entry, so only its hash is kept.
    private var probed: Set<Int> = []
    /// Blobs whose first range request awaits its answer.
    private var probing: Set<Key> = []
    /// Requests in a row that got no answer in time.
    private var timeouts: [Key: Int] = [:]
    /// Blobs for which a request without the usual timeout is pending, and the time that an earlier one took.
    private var warming: Set<Key> = []
    private var delays: [Key: Duration] = [:]
    /// Number of such requests that were answered.
    private(set) var warmed: Int = 0

    // MARK: The first range

    /// Asks to send a range request. Nil while another one finds out whether the blob comes whole. Otherwise, whether
    /// this one is that probe, which must be ended with `endProbe`.
    mutating func admit(_ key: Key) -> Bool? {
        if probed.contains(key.hashValue) { return false }
        return probing.insert(key).inserted ? true : nil
    }

    mutating func endProbe(_ key: Key) { probing.remove(key) }

    /// Notes a successful answer. A blob that is being copied is probed again once the copy is gone.
    mutating func noteAnswer(_ key: Key, isSpooled: Bool, isPrompt: Bool) {
        if probed.count >= Self.maxBlobs { probed = [] }
        if isSpooled { probed.remove(key.hashValue) } else { probed.insert(key.hashValue) }
        timeouts[key] = nil
        if isPrompt { delays[key] = nil }
    }

    // MARK: Cold caches

    /// Notes that a request got no answer in time. Returns the number of such requests in a row.
    mutating func noteTimeout(_ key: Key) -> Int {
        if timeouts.count >= Self.maxBlobs { timeouts = [:] }
        timeouts[key, default: 0] += 1
        return timeouts[key, default: 0]
    }

    /// False when a request for this blob is pending already.
    mutating func beginWarming(_ key: Key) -> Bool { warming.insert(key).inserted }

    /// `delay` is the time until the answer; nil when there was none.
    mutating func endWarming(_ key: Key, after delay: Duration?) {
        warming.remove(key)
        if delays.count >= Self.maxBlobs { delays = [:] }
        delays[key] = delay
        if delay != nil { warmed += 1 }
    }

    func isWarming(at endpoint: Endpoint) -> Bool { warming.contains { $0.endpoint == endpoint } }

    /// The time that the endpoint last needed for this blob, unless it has answered promptly since.
    func delay(of key: Key) -> Duration? { delays[key] }
}

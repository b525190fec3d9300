import ChunkCore

import DequeModule

/// Decides which chunk is fetched when: each chunk once, readers before everything else, neighbours in one range.
///
/// A value that does no I/O and asks no clock: events go in with the time, directives come out, and the shell performs
/// them in order. Times are durations since any fixed moment of a monotonic clock. One user at a time.
///
/// A chunk lives in `states` from the first wish to its end (`finished`):
/// `locating → queued ⇄ waiting → copying | fetching → gone`, and `following` while another chunk of the same digest is
/// on its way. So shared content is fetched once, even when two images ask in the same instant (`Flight`).
package struct FetchScheduler {
    /// An event that the shell reports.
    package enum Event: Equatable, Sendable {
        /// The gate holds a reader for this chunk.
        case miss(ChunkKey)
        /// These chunks are wanted, but no reader waits. `repair`: the chunk is on disk with wrong bytes.
        case want([ChunkKey], FetchRank, repair: Bool)
        /// Answers to `locate`. Chunks that are wanted together should be located in one event: only then do they
        /// travel together.
        case located([LocatedChunk])
        /// The progress of all ranges that have received a byte. Report it every few milliseconds while bytes arrive,
        /// and before a range ends.
        case progress([RangeSample])
        /// The source answered this range with status 429 or 503. The range may go on, if it is retried.
        case throttled(range: UInt64)
        /// A range is over. Its first `delivered` chunks were handed to the gate (or reported `undecodable`).
        case rangeEnded(id: UInt64, delivered: Int, failure: FetchFailure?)
        /// The stored bytes of this chunk, which was being fetched, are damaged. `from` nil is the chunk's current
        /// registry. `isPastCaches`: the range had `bypassCaches`.
        case undecodable(ChunkKey, from: FetchSource? = nil, isPastCaches: Bool = false)
        /// A delta in this range did not give the chunk. Either node's base may be damaged, so nobody is blamed.
        case deltaFailed(ChunkKey, range: UInt64)
        /// The gate's verdict on a fill or a copy, and the source of those bytes; nil is the chunk's current source.
        case filled(ChunkKey, GateProtocol.FillStatus, errno: UInt32, from: FetchSource? = nil)
        /// The gate went away, and every request to it is void. It will send its misses again.
        case gateLost
        /// This blob is not needed any more.
        case forget(BlobID)
        /// This blob has a new source: another repository, or peers.
        case newSources(BlobID)
        /// The room requested by `evict` was made, or could not be.
        case evictionEnded(Bool)
        /// The time `nextDeadline` has come.
        case tick
    }

    /// An order to the shell.
    package enum Directive: Equatable, Sendable {
        /// Find the sources of the chunk.
        case locate(ChunkKey)
        case copy(to: ChunkKey, from: ChunkKey)
        case fetch(RangePlan)
        /// End this range early; it still reports `rangeEnded`.
        case cancel(range: UInt64)
        /// A reader waits now for this range, which was begun for background work.
        case hasten(range: UInt64)
        /// Deny the readers of this chunk.
        case fail(ChunkKey, GateProtocol.Refusal, FailureReason)
        /// The chunk has left the scheduler. `resident` is false when no source could give it.
        case finished(ChunkKey, FetchRank, resident: Bool, source: FetchSource?)
        /// A source sent wrong bytes. A registry is reported only when it did so twice. Reported once per chunk. Ask
        /// such a peer for nothing more.
        case quarantined(ChunkKey, FetchSource)
        /// Tell this peer that the bytes it sent for the chunk were wrong, so that it checks its disk.
        case complain(NodeName, ChunkKey)
        /// Readers have left this peer for the registry, since it sent only so many bytes per second.
        case outrun(NodeName, rate: Double)
        /// The blob's source is trusted again.
        case released(BlobID)
        /// The disk is full: evict an unmounted image, then report `evictionEnded`.
        case evict
    }

    /// The reason why a chunk could not be fetched. The raw value is a metric label.
    package enum FailureReason: String, CaseIterable, Sendable {
        case deadline
        case noSource = "no_source"
        case refused
        case attempts
        case mismatch
        case quarantined
        case write
        case noSpace = "no_space"
        case overload
        case unknownBlob = "unknown_blob"
    }

    enum Phase: Equatable {
        case locating
        case queued
        case waiting
        /// Waits until its sources are looked up again.
        case pausing
        /// Waits until another chunk with the same bytes is here: see `Flight`.
        case following
        case copying
        case fetching(range: UInt64)
        case evicting
    }

    struct State {
        var rank: FetchRank
        var phase = Phase.locating
        var repair: Bool
        /// Sources that are left to try. The first is the current one.
        var sources: [FetchSource] = []
        /// Number of requests to the current source.
        var attempts = 0
        /// `rounds`: times that all of the blob's repositories have failed. `turns`: repositories that have failed
        /// since.
        var rounds = 0
        var turns = 0
        /// Repositories that refused the chunk.
        var refused: [Origin] = []
        /// Repositories whose last answer was `FetchFailure.denied`.
        var denied: [Origin] = []
        /// The next fetch goes past caches, because the last bytes did not match.
        var bypassCaches = false
        /// Whether room was made for it already. That happens once.
        var retriedWrite = false
        /// Identifies this turn of the chunk. Entries of earlier turns in queues and timers no longer count.
        var serial: UInt64
        /// The error that its readers get if it cannot be fetched.
        var refusal = GateProtocol.Refusal.inputOutput
        /// Whether a peer was ever named as its source.
        var knowsPeers = false
        /// `LocatedChunk.expectsPeer`, when it was last located.
        var expectsPeer: Bool = false
        /// `LocatedChunk.downloaders`, when it was last located.
        var downloaders: Int = 0
        /// Times in a row that no repository was left because all had refused the chunk.
        var refusals: Int = 0
        var peerTries = 0
        /// The time from which on no peer is asked.
        var peersUntil = Duration.zero
        var hedgeAfter: Duration?
        var peerWait = Duration.zero
        /// A second range that brings the same chunk.
        var hedge: Hedge?
        /// The sources that were asked since a reader began to wait, in order, each once.
        var asked: [FetchSource] = []
        /// Repositories that said nothing in their turn, and the time when one was last asked beside another source.
        var silent: [FetchSource] = []
        var lastSecond = Duration.zero
        /// Whether sources were found since it was located.
        var hasNews = false
        /// Whether a reader has waited longer than `FetchLimits.slowAfter`.
        var isSlow = false
    }

    struct Hedge: Equatable {
        let range: UInt64
        let source: FetchSource
    }

    enum Timer {
        /// Concerns one turn of a chunk, and lapses with it.
        case alarm(Alarm, ChunkKey, serial: UInt64)
        /// Takes a chunk that a peer has given out of its quarantines.
        case release(ChunkKey)
    }

    enum Alarm {
        case retry, deadline, relocate, peersOver, registryTurn, lead, slow
        case hedge(range: UInt64)
        case lastResort(range: UInt64)
    }

    struct Range {
        var blob: BlobID
        var chunks: Swift.Range<Int>
        var rank: FetchRank
        var source: FetchSource
        /// Bytes that were charged to the limits for it.
        var charged: Int
        let begun: Duration
        /// Its length on the wire.
        let bytes: Int
        /// Whether no other range was open when it began.
        let wasAlone: Bool
        /// Whether only `FetchLimits.traceRanges` let it start. Read-ahead does not wait for it then.
        var isExtra: Bool = false
        var hasAnswered: Bool = false
        /// Its bytes at the last sample, if it is from a peer.
        var received: Int = 0
        /// Whether a reader has come for one of its chunks.
        var isJoined: Bool = false
        var isPastCaches = false
        /// Whether it reads an archive. Other sources may have the same blob in chunks.
        var isOfArchive = false
        /// The time when it last brought a chunk of an archive.
        var advanced = Duration.zero
        /// Whether it is to end early. Its slot is free then.
        var isCancelled = false
        /// Whether one of its readers was told that its time is over.
        var isLate = false
        /// Chunks of an archive that it has brought, and the gate has judged. It does not bring them again.
        var judged: Set<Int> = []
        var lane: SourceLane { SourceLane(source) }
    }

    /// Chunks that wait for a range, the next one first. An entry whose serial is not the state's is skipped.
    typealias Queue = Deque<(key: ChunkKey, serial: UInt64)>

    package let limits: FetchLimits
    var layouts: [BlobID: BlobLayout] = [:]
    /// Chunks of archives whose range has ended, and that the gate has not judged yet, with the number of that range.
    var inGate: [ChunkKey: UInt64] = [:]
    /// The time from which `pay` takes the next part of a download without a reader.
    var nextPayment = Duration.zero
    /// No stream starts before this time, since no room could be made on the disk.
    var fullUntil = Duration.zero
    /// The layouts of blobs in each repository. A layer may be compressed differently in each.
    package var layoutsByOrigin: [BlobID: [Origin: BlobLayout]] = [:]
    var states: [ChunkKey: State] = [:]
    /// The queues of each rank. A lane without entries has none.
    var queues = [[SourceLane: Queue]](repeating: [:], count: FetchRank.allCases.count)
    /// For each rank, the chunks that reached the head of the peers' queue while their own peer had no slot. They
    /// wait here, so that a slow peer holds up no other.
    var parked: [[NodeName: Queue]] = [[NodeName: Queue]](repeating: [:], count: FetchRank.allCases.count)
    var origins = OriginTable()
    var timers = TimerQueue<Timer>()
    var ranges: [UInt64: Range] = [:]
    var flights: [Digest: Flight] = [:]
    var quarantines: [BlobID: [Origin: Quarantine]] = [:]
    var losses = LossTable()
    var copiesInFlight = 0
    var nextRange: UInt64 = 1
    var nextSerial: UInt64 = 1
    var waitingForEviction: [ChunkKey] = []
    var counts = [Int](repeating: 0, count: FetchRank.allCases.count)
    /// The number of readers' chunks that are slow.
    var slowReaders = 0
    /// Bytes that may be asked for a second time.
    var hedgeTokens: Int
    var random: UInt64
    var rates = DownloadRates()
    var meters: [MeteredLink: LinkMeter] = [:]
    var gauges: [NodeName: PeerGauge] = [:]
    var routes: [BlobID: BlobRoute] = [:]
    /// The time until which other nodes count as downloading along with this one.
    var sharedUntil = Duration.zero
    /// The earliest start of a range that only a limit holds up.
    var rateOpensAt: Duration?
    /// Whether peers have had their turn under the common limit of both.
    var registryIsNext = false
    /// The repository that was asked last. The one after it has the next turn under a common limit.
    var lastLane = SourceLane.local
    /// The time of the event that is being handled.
    var clock = Duration.zero
    var out: [Directive] = []

    /// `seed` drives the jitter of back-offs and nothing else.
    package init(limits: FetchLimits = FetchLimits(), seed: UInt64 = 1) {
        self.limits = limits
        random = seed | 1
        hedgeTokens = limits.peerRangeBytes
    }

    /// Makes a blob known, or replaces its layout and the repositories that name it, the newest first. Events about
    /// unknown blobs fail.
    package mutating func register(_ blob: BlobID, _ layout: BlobLayout, from origins: [BlobOrigin] = []) {
        layouts[blob] = layout
        self.origins.set(origins, of: blob)
    }

    /// Forgets the experience with repositories that no blob names any more.
    package mutating func forget(origins unused: [Origin]) { origins.forget(unused) }

    package func isRegistered(_ blob: BlobID) -> Bool { layouts[blob] != nil }

    /// The number of readers' chunks that are not finished.
    package var pendingDemand: Int { counts[FetchRank.demand.rawValue] }
    /// The number of readers' chunks that are not finished and have not waited for long. Hydration rests while there are
    /// any. Readers of a registry that hangs do not make the images of others wait.
    package var urgentDemand: Int { pendingDemand - slowReaders }
    /// The number of chunks for read-ahead, traces and background work that are not finished.
    package var pendingSpeculative: Int {
        counts[FetchRank.readAhead.rawValue] + pendingReplay + pendingBackground
    }
    /// The number of chunks of access traces that are not finished.
    package var pendingReplay: Int { counts[FetchRank.replay.rawValue] }
    /// The number of chunks for other nodes that are not finished.
    package var pendingRelayed: Int { counts[FetchRank.relayed.rawValue] }
    package var pendingBackground: Int { counts[FetchRank.background.rawValue] }
    package var rangesInFlight: Int { ranges.count }
    /// Whether nothing is wanted and nothing is on its way.
    package var isIdle: Bool { states.isEmpty && ranges.isEmpty }
    /// Blobs with a source that sent wrong bytes and has not put them right since, ascending.
    package var quarantined: [BlobID] { quarantines.keys.sorted() }
    /// Blobs that cannot be completed from their sources at present, ascending.
    package func lost(now: Duration) -> [(key: ChunkKey, loss: Loss)] {
        losses.list(now: now, unavailableAfter: limits.unavailableAfter)
    }
    /// One chunk of each blob that all its repositories refuse, and that no peer is expected to have.
    package var refused: [ChunkKey] { losses.refused }
    /// Whether the chunk is wanted or on its way already.
    package func isPending(_ key: ChunkKey) -> Bool { states[key] != nil }

    /// The highest rank of the wishes for the chunk; nil when there is none.
    package func rank(of key: ChunkKey) -> FetchRank? { states[key]?.rank }

    /// The state of a chunk, for people who ask why it does not come; nil when it is not wanted. For a chunk that waits
    /// for another one of the same digest, this is the state of that other chunk.
    package func whereabouts(of key: ChunkKey) -> Whereabouts? {
        guard var state = states[key] else { return nil }
        if state.phase == .following, let leader = flight(of: key)?.leader, let leading = states[leader] {
            state = leading
        }
        let step: Whereabouts.Step =
            switch state.phase {
            case .locating, .following: .locating
            case .queued: .queued
            case .waiting: .backingOff
            case .pausing: .waitingForPeers
            case .copying: .copying
            case .fetching(let range): ranges[range] == nil ? .writing : .fetching
            case .evicting: .evicting
            }
        var begun: Duration?
        var source = state.sources.first
        if case .fetching(let id) = state.phase, let range = ranges[id] {
            (begun, source) = (range.begun, range.source)
        }
        return Whereabouts(
            step: step, source: source, begun: begun, second: state.hedge?.source, asked: state.asked,
            attempts: state.attempts)
    }

    /// The latest time for the next `tick`; nil when nothing is timed.
    package var nextDeadline: Duration? {
        guard let rateOpensAt else { return timers.next }
        return min(rateOpensAt, timers.next ?? rateOpensAt)
    }

    /// Takes one event. Returns the directives that follow from it, in order.
    package mutating func handle(_ event: Event, now: Duration) -> [Directive] {
        out.removeAll(keepingCapacity: true)
        clock = now
        switch event {
        case .miss(let key): noteMiss(key, now)
        case .want(let keys, let rank, let repair):
            for key in keys { noteWanted(key, max(rank, .relayed), repair: repair, now) }
            if rank == .relayed, let blob: BlobID = keys.first?.blob {
                sharedUntil = now + Self.sharedTime
                relocateQueued(of: blob, now)
            }
        case .located(let list):
            // Before the list is queued, so that its own chunks are not looked up twice.
            if let shared: LocatedChunk = list.first(where: { $0.sources.first?.peer != nil }) {
                relocateQueued(of: shared.key.blob, now)
            }
            for located in list { noteLocated(located, now) }
        case .progress(let list): noteProgress(list, now)
        case .throttled(let id): noteThrottled(id, now)
        case .rangeEnded(let id, let delivered, let failure): noteRangeEnded(id, delivered, failure, now)
        case .undecodable(let key, let from, let isPastCaches): noteMismatch(key, from, isPastCaches, now)
        case .deltaFailed(let key, let range): noteDeltaFailed(key, range)
        case .filled(let key, let status, let errno, let from): noteFilled(key, status, errno, from, now)
        case .gateLost: dropEverything()
        case .forget(let blob): forget(blob)
        case .newSources(let blob): noteNewSources(of: blob, now)
        case .evictionEnded(let made): noteRoom(made, now)
        case .tick: break
        }
        runTimers(now)
        dispatch(now)
        return out
    }
}

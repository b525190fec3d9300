import ChunkCore
import Cluster
import Concurrency
import LinuxSystem
import OCISpec
import Synchronization

/// Where the pieces of one blob are, and who sent them. It outlives an attempt, which the next one resumes. Thread-safe.
final class PieceTable: Sendable {
    struct Location: Sendable {
        let file: File
        /// Nil for a buffer in memory, which holds only this piece.
        let offset: UInt64?
        /// The repository that sent the piece to this node; nil if a peer did.
        var repository: String?
    }

    /// Where pieces come from. Each digest mismatch leads to a later route.
    enum Route: Sendable { case peers, origin, pastCaches }

    /// One fetch of a piece.
    struct Attempt: Sendable {
        let number: Int
        let route: Route
        /// Whether a peer sent this piece before a mismatch, so that `finish` needs its hash.
        let isDisputed: Bool
        fileprivate let generation: Int
    }

    private struct State {
        var route: Route = .peers
        /// Counts the times that pieces were dropped. Those in flight then are dropped when they arrive.
        var generation: Int = 0
        var held: [Int: Location] = [:]
        var senders: [Int: NodeName] = [:]
        /// What peers sent before a mismatch, and whether the origin's piece differs.
        var evidence: [Int: (peer: NodeName, hash: Digest, differs: Bool)] = [:]
        /// This node has asked for the pieces below.
        var requested: Int = 0
        /// Pieces that are being downloaded from the origin, and so wait for no peer, and since when.
        var atOrigin: [Int: ContinuousClock.Instant] = [:]
        var pace = OriginPace()
        /// Pieces whose buffers a peer may still be reading, so that they cannot be reused.
        var lent: Set<Int> = []
        var spareBuffers: [File] = []
        var isConfirmed: Bool = false
        /// The blob's name in the download queue.
        var layer: Digest?
        /// Pieces that this node's children or its mirror have asked for. Their pods may be waiting.
        var relayed: Set<Int> = []
    }

    private static let maxSpareBuffers: Int = 2

    let blob: Descriptor
    let flights: SingleFlight<Int, Void> = SingleFlight()
    /// Nil unless the mirror is downloading the blob through a spool.
    let draft = Mutex<BlobDraft?>(nil)
    private let state: Mutex<State> = Mutex(State())

    init(_ blob: Descriptor) { self.blob = blob }

    var count: Int { LayerPieces.count(in: blob.size) }
    func range(of number: Int) -> Range<UInt64> { LayerPieces.range(of: number, in: blob.size) }

    var held: [Int: Location] { state.withLock { $0.held } }
    var isFromPeers: Bool { state.withLock { !$0.senders.isEmpty } }
    var isConfirmed: Bool { state.withLock { $0.isConfirmed } }
    var locationsFromPeers: [Int: Location] {
        state.withLock { state in state.held.filter { state.senders[$0.key] != nil } }
    }
    func isRequested(_ number: Int) -> Bool { state.withLock { number < $0.requested } }
    func isAtOrigin(_ number: Int) -> Bool { state.withLock { $0.atOrigin[number] != nil } }
    var pace: OriginPace { state.withLock { $0.pace } }

    // MARK: - Priority

    func noteDownload(of layer: Digest) { state.withLock { $0.layer = layer } }
    func noteRelayed(_ number: Int) { state.withLock { _ = $0.relayed.insert(number) } }

    /// Whether neither a pod nor a peer waits for the piece at this moment.
    func isBackground(_ number: Int, for source: PieceSource) -> Bool {
        state.withLock { $0.relayed.contains(number) ? nil : $0.layer }.map(source.isBackground) ?? false
    }

    // MARK: - Using pieces

    /// Notes that this node needs a piece. Nil if it is missing.
    func request(_ number: Int) -> Location? {
        state.withLock { state in
            state.requested = max(state.requested, number + 1)
            return state.held[number]
        }
    }

    /// A piece for a peer.
    func lend(_ number: Int) -> Location? {
        state.withLock { state in
            if let location = state.held[number], location.offset == nil { state.lent.insert(number) }
            return state.held[number]
        }
    }

    /// False if the piece is no longer in `file`. With nil, it may be anywhere.
    @discardableResult
    func move(_ number: Int, from file: File?, to location: Location?) -> Bool {
        state.withLock { state in
            guard file == nil || state.held[number]?.file === file else { return false }
            state.held[number] = location
            return true
        }
    }

    func emptyBuffer() throws -> File { try state.withLock { $0.spareBuffers.popLast() } ?? File.memory(name: "piece") }

    func recycle(_ buffer: File, of number: Int) {
        state.withLock { state in
            guard !state.lent.contains(number), state.requested > 0 else { return }
            if state.spareBuffers.count < Self.maxSpareBuffers { state.spareBuffers.append(buffer) }
        }
    }

    /// Frees the memory of an attempt that has ended.
    func freeBuffers() {
        state.withLock { ($0.requested, $0.spareBuffers, $0.held) = (0, [], $0.held.filter { $1.offset != nil }) }
    }

    /// The draft's pieces stay, but no longer count as the origin's: the mirror downloads a blob again if that file is damaged.
    func endDraft() {
        guard let file = draft.withLock({ $0.take() })?.file else { return }
        state.withLock { state in
            for (number, location) in state.held where location.file === file { state.held[number]?.repository = nil }
        }
    }

    /// Drops all pieces, and returns where they were.
    func clear() -> [Location] {
        defer { for flight in flights.running.values { flight.cancel() } }
        return state.withLock { state in
            defer { state = State(route: state.route, generation: state.generation + 1, evidence: state.evidence) }
            return Array(state.held.values)
        }
    }

    // MARK: - Fetching

    /// Nil if the piece is here.
    func attempt(_ number: Int) -> Attempt? {
        state.withLock { state in
            guard state.held[number] == nil else { return nil }
            return Attempt(
                number: number, route: state.route, isDisputed: state.evidence[number] != nil,
                generation: state.generation)
        }
    }

    func note(_ number: Int, isAtOrigin: Bool) {
        state.withLock { $0.atOrigin[number] = isAtOrigin ? .now : nil }
    }

    func beginProbe() -> Bool { state.withLock { $0.pace.beginProbe() } }
    func noteProbe(took time: Duration) { state.withLock { $0.pace.noteProbe(took: time) } }

    /// False if the piece is not wanted any more.
    func finish(_ attempt: Attempt, at location: Location, from sender: NodeName?, hash: Digest?) -> Bool {
        state.withLock { [number = attempt.number] state in
            guard attempt.generation == state.generation, location.offset != nil || number < state.requested else {
                return false
            }
            (state.held[number], state.senders[number]) = (location, sender)
            if let start = state.atOrigin[number], range(of: number).count == LayerPieces.size {
                state.pace.notePiece(took: .now - start)
            }
            if let sent = state.evidence[number]?.hash { state.evidence[number]?.differs = hash != sent }
            return true
        }
    }

    // MARK: - Verdicts

    /// Drops the pieces that peers sent, or else all, and takes the next route.
    /// - Parameter hashes: those of `locationsFromPeers`.
    func noteDigestMismatch(_ hashes: [Int: Digest]) -> (dropped: [Int], isWorthRetrying: Bool) {
        state.withLock { state in
            let (senders, wasLast): ([Int: NodeName], Bool) = (state.senders, state.route == .pastCaches)
            for (number, peer) in senders { state.evidence[number] = hashes[number].map { (peer, $0, false) } }
            let dropped: [Int] = senders.isEmpty ? Array(state.held.keys) : Array(senders.keys)
            for number in dropped { state.held[number] = nil }
            (state.route, state.senders, state.isConfirmed) = (senders.isEmpty ? .pastCaches : .origin, [:], false)
            state.generation += 1
            return (dropped, !wasLast)
        }
    }

    /// Returns the pieces that each peer got wrong.
    func confirm() -> [NodeName: [Int]] {
        state.withLock { state in
            defer { (state.evidence, state.isConfirmed) = ([:], true) }
            return state.evidence.filter(\.value.differs).reduce(into: [:]) {
                $0[$1.value.peer, default: []].append($1.key)
            }
        }
    }
}

import ChunkCore
import Cluster
import Concurrency
import LinuxSystem
import OCISpec
import Synchronization

/// Where the pieces of one blob are, and who sent them. It outlives an attempt, which the next one resumes. Thread-safe.
package final class PieceTable: Sendable {
    package struct Location: Sendable {
        package let file: File
        /// Nil for a buffer in memory, which holds only this piece.
        package let offset: UInt64?
        /// Nil if every reader of the file verifies it.
        let checksum: PieceChecksum?

        package init(file: File, offset: UInt64?, checksum: PieceChecksum? = nil) {
            self.file = file
            self.offset = offset
            self.checksum = checksum
        }
    }

    /// Where pieces come from. Each digest mismatch leads to a later route.
    enum Route: Sendable { case peers, origin, pastCaches }

    /// One fetch of a piece.
    struct Attempt: Sendable {
        let number: Int
        let route: Route
        /// Whether a peer sent this piece before a mismatch, so that `finish` needs its fingerprint.
        let isDisputed: Bool
        fileprivate let generation: Int
    }

    /// What a peer has sent.
    private struct Delivery {
        let peer: NodeName
        var fingerprint: PieceFingerprint?
        /// Whether the origin's piece differs.
        var differs: Bool = false
    }

    private struct State {
        var route: Route = .peers
        /// Counts the times that pieces were dropped. Those in flight then are dropped when they arrive.
        var generation: Int = 0
        /// Those that are not listed are missing.
        private(set) var pieces: [Int: (state: PieceState, since: ContinuousClock.Instant)] = [:]
        private(set) var locations: [Int: Location] = [:]
        var deliveries: [Int: Delivery] = [:]
        /// The deliveries before a mismatch.
        var evidence: [Int: Delivery] = [:]
        /// This node has asked for the pieces below.
        var requested: Int = 0
        var pace = OriginPace()
        /// Pieces whose buffers a peer may still be reading, so that they cannot be reused.
        var lent: Set<Int> = []
        var spareBuffers: [File] = []
        var isConfirmed: Bool = false
        /// The blob's name in the download queue.
        var layer: Digest?
        /// Pieces that this node's children or its mirror have asked for. Their pods may be waiting.
        var relayed: Set<Int> = []

        subscript(number: Int) -> PieceState { pieces[number]?.state ?? .missing }

        /// The only way to change a piece. False if its state does not allow that.
        @discardableResult
        mutating func change(_ number: Int, to next: PieceState, at location: Location? = nil) -> Bool {
            precondition((location != nil) == (next == .buffered || next == .stored), "a piece without its location")
            guard self[number].mayBecome(next) else { return false }
            pieces[number] = next == .missing ? nil : (next, .now)
            locations[number] = location
            return true
        }

        @discardableResult
        mutating func place(_ number: Int, at location: Location?) -> Bool {
            change(number, to: location.map { $0.offset == nil ? .buffered : .stored } ?? .missing, at: location)
        }
    }

    private static let maxSpareBuffers: Int = 2

    package let blob: Descriptor
    let flights: SingleFlight<Int, Void> = SingleFlight()
    private let state: Mutex<State> = Mutex(State())

    package init(_ blob: Descriptor) { self.blob = blob }

    package var count: Int { LayerPieces.count(in: blob.size) }
    package func range(of number: Int) -> Range<UInt64> { LayerPieces.range(of: number, in: blob.size) }

    /// The pieces that are buffered or stored.
    package var held: [Int: Location] { state.withLock { $0.locations } }
    package var isFromPeers: Bool { state.withLock { !$0.deliveries.isEmpty } }
    package var bytesFromPeers: UInt64 {
        state.withLock { $0.deliveries.keys.reduce(0) { $0 + UInt64(range(of: $1).count) } }
    }
    var isConfirmed: Bool { state.withLock { $0.isConfirmed } }
    var locationsFromPeers: [Int: Location] {
        state.withLock { state in state.locations.filter { state.deliveries[$0.key] != nil } }
    }
    var generation: Int { state.withLock { $0.generation } }
    var pace: OriginPace { state.withLock { $0.pace } }
    func state(of number: Int) -> PieceState { state.withLock { $0[number] } }
    func isRequested(_ number: Int) -> Bool { state.withLock { number < $0.requested } }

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
            return state.locations[number]
        }
    }

    /// A piece for a peer.
    func lend(_ number: Int) -> Location? {
        state.withLock { state in
            if state[number] == .buffered { state.lent.insert(number) }
            return state.locations[number]
        }
    }

    /// False if the piece is no longer in `file`. With nil, it may be anywhere.
    @discardableResult
    package func move(_ number: Int, from file: File?, to location: Location?) -> Bool {
        state.withLock { state in
            guard file == nil || state.locations[number]?.file === file else { return false }
            return state.place(number, at: location)
        }
    }

    func emptyBuffer() throws -> File { try state.withLock { $0.spareBuffers.popLast() } ?? File.memory(name: "piece") }

    package func recycle(_ buffer: File, of number: Int) {
        state.withLock { state in
            guard !state.lent.contains(number), state.requested > 0 else { return }
            if state.spareBuffers.count < Self.maxSpareBuffers { state.spareBuffers.append(buffer) }
        }
    }

    /// Frees the memory of an attempt that has ended.
    package func freeBuffers() {
        state.withLock { state in
            state.requested = 0
            state.spareBuffers = []
            for number in state.locations.keys where state[number] == .buffered { state.change(number, to: .missing) }
        }
    }

    /// Drops all pieces, and returns where they were.
    package func clear() -> [Location] {
        defer { for flight in flights.running.values { flight.cancel() } }
        return state.withLock { state in
            var empty = State()
            empty.route = state.route
            empty.generation = state.generation + 1
            empty.evidence = state.evidence
            return Array(exchange(&state, with: empty).locations.values)
        }
    }

    // MARK: - Fetching

    /// Nil unless the piece is missing. The caller ends the attempt.
    func attempt(_ number: Int) -> Attempt? {
        state.withLock { state in
            guard state[number] == .missing, state.change(number, to: .atPeers) else { return nil }
            return Attempt(
                number: number, route: state.route, isDisputed: state.evidence[number] != nil,
                generation: state.generation)
        }
    }

    func note(_ attempt: Attempt, isAtOrigin: Bool) {
        state.withLock { state in
            if state[attempt.number].isFetching { state.change(attempt.number, to: isAtOrigin ? .atOrigin : .atPeers) }
        }
    }

    func end(_ attempt: Attempt) {
        state.withLock { if $0[attempt.number].isFetching { $0.change(attempt.number, to: .missing) } }
    }

    func beginProbe() -> Bool { state.withLock { $0.pace.beginProbe() } }
    func noteProbe(took time: Duration) { state.withLock { $0.pace.noteProbe(took: time) } }

    /// False if the piece is not wanted any more.
    func finish(_ attempt: Attempt, at location: Location, from sender: NodeName?, _ fingerprint: PieceFingerprint?)
        -> Bool
    {
        state.withLock { [number = attempt.number] state in
            guard attempt.generation == state.generation, location.offset != nil || number < state.requested,
                let (fetch, since) = state.pieces[number], fetch.isFetching, state.place(number, at: location)
            else { return false }
            state.deliveries[number] = sender.map { Delivery(peer: $0, fingerprint: fingerprint) }
            if fetch == .atOrigin, range(of: number).count == LayerPieces.size {
                state.pace.notePiece(took: .now - since)
            }
            if let sent = state.evidence[number]?.fingerprint { state.evidence[number]?.differs = fingerprint != sent }
            return true
        }
    }

    // MARK: - Verdicts

    /// Drops the pieces that peers sent, or else all, and takes the next route.
    /// - Parameter fingerprints: those of `locationsFromPeers`.
    func noteDigestMismatch(_ fingerprints: [Int: PieceFingerprint]) -> (dropped: [Int], isWorthRetrying: Bool) {
        state.withLock { state in
            let deliveries: [Int: Delivery] = exchange(&state.deliveries, with: [:])
            for (number, delivery) in deliveries {
                state.evidence[number] = Delivery(
                    peer: delivery.peer, fingerprint: delivery.fingerprint ?? fingerprints[number])
            }
            let dropped: [Int] = deliveries.isEmpty ? Array(state.locations.keys) : Array(deliveries.keys)
            for number in dropped { state.change(number, to: .missing) }
            let wasLast: Bool = exchange(&state.route, with: deliveries.isEmpty ? .pastCaches : .origin) == .pastCaches
            state.isConfirmed = false
            state.generation += 1
            return (dropped, !wasLast)
        }
    }

    /// Returns the pieces that each peer got wrong.
    func confirm() -> [NodeName: [Int]] {
        state.withLock { state in
            state.isConfirmed = true
            return exchange(&state.evidence, with: [:]).filter(\.value.differs).reduce(into: [:]) {
                $0[$1.value.peer, default: []].append($1.key)
            }
        }
    }
}

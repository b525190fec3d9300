import ChunkCore
import Cluster
import Concurrency
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// The download of one compressed blob, which pulls, the mirror, peers and the indexer share. It keeps the pieces in a
/// file while the disk has the time and the room: docs/internals/formats/peer-protocol.md, "Full pulls among peers".
/// Thread-safe.
///
/// A node with peers or a cluster store keeps the pieces before any is requested, since they cannot be derived from the
/// stored layer. A later peer would otherwise get them from the registry, and the indexer could make no checkpoints.
package final class LayerSpool: PieceStore, PartProvider {
    /// Creates the file, once the first piece has to be kept. It blocks.
    package typealias DraftMaker = @Sendable () throws -> BlobDraft

    /// What a user of the spool needs.
    package enum Use: Sendable {
        /// All pieces in the file.
        case keeping
        /// Its client keeps the blob, so pieces are written only for peers that could not get them elsewhere.
        case passing
    }

    private enum Storage {
        case notBegun
        case open(BlobDraft, PacedWriteback, SpaceBudget.Reservation)
        /// The file belongs to the cache now, and must not change.
        case committed
        /// The disk has no room.
        case lost
    }

    private struct State {
        var residency: PartResidency
        var latePieces: Int = 0
        var users: [Use] = []
        var lastUse: ContinuousClock.Instant = .now
        weak var bypass: SpoolBypass?
        /// Pieces that were passed on without being written.
        var gaps: Set<Int> = []
        var isRequestedByPeer: Bool = false
        var isDiskSlow: Bool = false
        var isLost: Bool = false
    }

    /// Number of late pieces after which the registry is asked first, since a pod waits for the image.
    private static let maxLatePieces: Int = 2
    /// A smaller file may be dropped before the kernel writes it, and then costs the disk nothing.
    private static let minPacedSize: UInt64 = 256 << 20
    /// Writeback begins `minPacedSize` behind. A disk that falls further behind is slower than the pull.
    private static let maxBacklog = Int(minPacedSize) + 64 << 20

    package let key: LayerKey
    package let parts: PartSet
    package let table: PieceTable
    /// The repository from which pieces are fetched for peers.
    let source: PieceSource
    /// Wakes when a piece arrives or a use ends. The spools of a node share it.
    let changes: Signal
    private let budget: SpaceBudget
    private let makeDraft: DraftMaker
    /// Its lock is held while the disk is used.
    private let storage = Mutex<Storage>(.notBegun)
    /// Bytes that the writeback has yet to write.
    private let backlog = Monitor<Int>(0)
    /// Pieces that are being fetched only for peers: 48 MiB of memory.
    private let relays = SharedAllowance(12)
    private let state: Mutex<State>

    init(
        _ blob: Descriptor, key: LayerKey, from source: PieceSource, budget: SpaceBudget, changes: Signal = Signal(),
        draft: @escaping DraftMaker
    ) {
        self.key = key
        self.changes = changes
        parts = PartSet(blob, key: key, hasOneTree: source.ignoresRanges)
        table = PieceTable(blob)
        self.source = source.forOthers
        self.budget = budget
        makeDraft = draft
        state = Mutex(State(residency: PartResidency(.active, count: parts.count)))
    }

    package func download(from source: PieceSource) -> PieceDownload {
        PieceDownload(table: table, store: self, source: source)
    }

    /// Whether the disk had no room for the pieces. Peers are still asked, and get nothing.
    package var isLost: Bool { state.withLock { $0.isLost } }
    /// Bytes on the disk, once the blob has arrived.
    var size: UInt64 { isLost ? 0 : table.blob.size }
    /// Whether a peer is known to have all pieces.
    package var isCompleteOnPeer: Bool { source.peers?.knowsCompleteCopy(of: parts.id) == true }
    package var isOfMirror: Bool { source.isForMirror }
    /// Whether writing the pieces delays the pull. An upload lets them bypass the disk.
    package var isDiskSlow: Bool { state.withLock { $0.isDiskSlow } }
    var hasGaps: Bool { state.withLock { !$0.gaps.isEmpty } }

    package func isOf(_ blob: Digest, in repository: Reference) -> Bool {
        table.blob.digest == blob && source.origin.name == repository.name
    }

    // MARK: - Use

    package func begin(_ use: Use = .keeping) { state.withLock { $0.users.append(use) } }

    package func end(_ use: Use = .keeping) {
        let isUnused: Bool = state.withLock { state in
            if let index = state.users.firstIndex(of: use) { state.users.remove(at: index) }
            state.lastUse = .now
            return state.users.isEmpty
        }
        guard isUnused else { return }
        changes.wake()
        source.work.post { [self] in
            storage.withLock { if case .open(_, _, let reservation) = $0 { reservation.release() } }
        }
    }

    /// Counts as a use, without protecting the file when its space is needed.
    func touch() { state.withLock { $0.lastUse = .now } }

    /// The time of the last use; nil while it is in use.
    var unusedSince: ContinuousClock.Instant? { state.withLock { $0.users.isEmpty ? $0.lastUse : nil } }

    /// It lasts while the caller keeps the result.
    func beginBypass() -> SpoolBypass {
        let bypass = SpoolBypass()
        state.withLock { $0.bypass = bypass }
        return bypass
    }

    func noteSlowDisk() { state.withLock { $0.isDiskSlow = true } }

    // MARK: - PieceStore

    package var waitsForPeers: Bool { state.withLock { $0.latePieces < Self.maxLatePieces } }
    package func noteLatePiece() { state.withLock { $0.latePieces += 1 } }
    package func part(_ number: Int) -> PeerPart { parts.part(number) }

    package func note(_ number: Int, isHere: Bool) {
        state.withLock { $0.residency.note(number, isHere: isHere && !$0.gaps.contains(number)) }
        changes.wake()
    }

    package func keep(_ number: Int, from buffer: File, isRequested: Bool) async -> PieceTable.Location? {
        let range: Range<UInt64> = table.range(of: number)
        var location: PieceTable.Location?
        if !isLost, await !(isRequested ? passes(number, in: buffer) : false) {
            location = await source.work.run { self.write(range, from: buffer) }
        }
        state.withLock { if location == nil { $0.gaps.insert(number) } else { $0.gaps.remove(number) } }
        return location
    }

    /// Whether all that need the piece get it without the disk.
    private func passes(_ number: Int, in buffer: File) async -> Bool {
        let state: State = state.withLock { $0 }
        guard !state.isRequestedByPeer else { return false }
        let delaysPull: Bool = state.isDiskSlow && !table.isFromPeers
        if state.users.allSatisfy({ $0 == .passing }) { return delaysPull || isCompleteOnPeer }
        guard delaysPull, let bypass = state.bypass else { return false }
        // After a failure the piece is written, which reports the error.
        let isPassed: Bool? = try? await bypass.pass(number) {
            try await source.work.run { [table] in try buffer.bytes(at: 0, count: table.range(of: number).count) }
        }
        return isPassed == true
    }

    // MARK: - The file. These calls block.

    private func write(_ range: Range<UInt64>, from buffer: File) -> PieceTable.Location? {
        withFile(creating: true) { draft, writeback, reservation in
            let bytes: [UInt8] = try buffer.bytes(at: 0, count: range.count)
            try reservation.checkRoom(for: UInt64(range.count))
            try draft.file.writeAll(bytes, at: range.lowerBound)
            reservation.release(UInt64(range.count))
            let isBehind: Bool = backlog.withLock { backlog in
                backlog += range.count
                return backlog > Self.maxBacklog
            }
            if isBehind, SpoolBypass.exceedsPageCache(table.blob.size) { noteSlowDisk() }
            try writeback.add(range)
            return PieceTable.Location(file: draft.file, offset: range.lowerBound, checksum: PieceChecksum(bytes))
        }
    }

    /// Gives up the file if the disk is below `quota.minFree`. A stalled download would not notice that by itself.
    func yieldToFullDisk() { _ = withFile { _, _, reservation in try reservation.checkRoom(for: 1) } }

    /// Hands over the file, if it has all pieces and a name. No piece is written afterwards.
    package func takeDraft() -> BlobDraft? {
        storage.withLock { storage in
            guard case .open(let draft, _, _) = storage, draft.isNamed, table.held.count == table.count, !hasGaps else {
                return nil
            }
            storage = .committed
            return draft
        }
    }

    /// After an error the download goes on without the file, and may need its space.
    private func withFile<Value: Sendable>(
        creating: Bool = false, _ body: (BlobDraft, PacedWriteback, SpaceBudget.Reservation) throws -> Value
    ) -> Value? {
        storage.withLock { storage in
            do {
                if creating, case .notBegun = storage { storage = try open() }
                guard case .open(let draft, let writeback, let reservation) = storage else { return nil }
                return try body(draft, writeback, reservation)
            } catch {
                // The pull's report names a lack of space.
                if (error as? SystemError)?.errno != ENOSPC {
                    ToleratedErrors.note("cannot keep a layer's pieces", error)
                }
                state.withLock { $0.isLost = true }
                guard case .open(let draft, _, _) = exchange(&storage, with: .lost) else { return nil }
                for number in table.held.keys { table.move(number, from: draft.file, to: nil) }
                try? draft.file.truncate(to: 0)
                return nil
            }
        }
    }

    /// A lazy pull needs its config, also on a full disk.
    private func open() throws -> Storage {
        let isSmall: Bool = table.blob.size <= BlobCache.smallSize
        let reservation: SpaceBudget.Reservation = try budget.reserve(
            table.blob.size, isRequired: isSmall, isRevocable: !isSmall)
        let draft: BlobDraft = try makeDraft()
        let writeback = PacedWriteback(threshold: Self.minPacedSize) {
            [backlog, file = draft.file] range throws(SystemError) in
            try file.writeBack(range)
            backlog.withLock { $0 -= range.count }
        }
        return .open(draft, writeback, reservation)
    }

    // MARK: - For peers

    package var residency: PartResidency {
        state.withLock { state in
            guard state.isLost else { return state.residency }
            // The record keeps this node informed of its peers.
            return state.users.isEmpty ? PartResidency(.gone) : PartResidency(.queued, count: parts.count)
        }
    }

    package func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        guard !isLost else { return .absent }
        let isInUse: Bool = state.withLock { state in
            state.isRequestedByPeer = true
            return !state.users.isEmpty
        }
        let answer: PartAnswer = await download(from: source)
            .answer(number, mayFetch: mayFetch, wait: wait, relays: isInUse ? relays : nil)
        if case .here = answer { touch() }
        return answer
    }

    /// Stops serving a piece that a peer found wrong. A layer that is still being pulled gets its own verdict.
    package func handleComplaint(about number: Int, from peer: NodeName) {
        if table.isConfirmed, table.move(number, from: nil, to: nil) { note(number, isHere: false) }
    }
}

import ChunkCore
import Cluster
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Keeps a compressed layer, or all of one image, in a file, for peers and the indexer: docs/internals/formats/lazy.md, "Full
/// pulls among peers". Thread-safe.
final class LayerSpool: PieceStore, PartProvider {
    private struct State {
        var residency: PartResidency
        /// Layers that this node needs. It fetches no others for peers.
        var wanted: Set<Digest> = []
        var latePieces: Int = 0
        var isLost: Bool = false
        var users: Int = 0
        var lastUse: ContinuousClock.Instant = .now
        weak var bypass: SpoolBypass?
        /// Pieces that went to the indexer instead of the file.
        var bypassed: Set<Int> = []
        var isRequestedByPeer: Bool = false
        var hasFallenBehind: Bool = false
    }

    /// Number of late pieces after which the registry is asked first, since a pod waits for the image.
    static let maxLatePieces: Int = 2
    /// A smaller file may be dropped before the kernel writes it, and then costs the disk nothing.
    private static let minPacedSize: UInt64 = 256 << 20
    /// Writeback begins `minPacedSize` behind. A disk that falls further behind is slower than the pull.
    private static let maxBacklog = Int(minPacedSize) + 64 << 20

    let parts: PartSet
    /// The repository, with the digest of the manifest, from which pieces are fetched for peers.
    let source: PieceSource
    let tables: [Digest: PieceTable]
    private let pieces: LayerPieces
    /// All pieces, one after the other.
    private let file: File
    private let writeback: PacedWriteback
    /// Bytes that `writeback` has yet to write.
    private let backlog = Monitor<Int>(0)
    private let reservation: SpaceBudget.Reservation
    /// Pieces that are being fetched only for peers: 48 MiB of memory.
    private let relays = SharedAllowance(12)
    private let state: Mutex<State>

    init(
        _ parts: PartSet, _ pieces: LayerPieces, in file: File, _ reservation: SpaceBudget.Reservation,
        from source: PieceSource
    ) {
        self.reservation = reservation
        self.parts = parts
        self.pieces = pieces
        self.file = file
        writeback = PacedWriteback(threshold: Self.minPacedSize) { [backlog] range throws(SystemError) in
            try file.writeBack(range)
            backlog.withLock { $0 -= range.count }
        }
        self.source = source.forOthers
        state = Mutex(State(residency: PartResidency(.active, count: parts.count)))
        tables = pieces.layers.reduce(into: [:]) { $0[$1.digest] = PieceTable($1) }
    }

    /// Bytes on the disk, once the wanted layers have arrived.
    var size: UInt64 {
        let wanted: Set<Digest>? = state.withLock { $0.isLost ? nil : $0.wanted }
        guard let wanted else { return 0 }
        return tables.reduce(0) { $0 + (wanted.contains($1.key) || !$1.value.held.isEmpty ? $1.value.blob.size : 0) }
    }

    /// Whether a peer is known to have all pieces.
    var isCompleteOnPeer: Bool { source.peers?.knowsCompleteCopy(of: parts.id) == true }

    /// Bytes that are still to be written.
    var unwritten: UInt64 {
        let wanted: [PieceTable] = state.withLock { $0.isLost ? [] : $0.wanted }.compactMap { tables[$0] }
        return wanted.reduce(0) { sum, table in
            table.held.keys.reduce(sum + table.blob.size) { $0 - UInt64(table.range(of: $1).count) }
        }
    }

    /// Whether the file has a layer that the gate has verified.
    func has(_ layer: Digest) -> Bool { tables[layer]?.isConfirmed == true && !isLost }

    // MARK: - Use

    func begin(_ layers: some Sequence<Digest>) {
        state.withLock { state in
            state.users += 1
            state.wanted.formUnion(layers)
        }
    }

    /// Reserves the space for the wanted layers. It blocks.
    func reserve() throws(SystemError) { try reservation.grow(to: unwritten) }

    func end() {
        state.withLock { state in
            state.users -= 1
            state.lastUse = .now
            guard state.users == 0 else { return }
            state.wanted = []
            reservation.release()
        }
    }

    /// Counts as a use, without protecting the file when its space is needed.
    func touch() { state.withLock { $0.lastUse = .now } }

    /// The time of the last use; nil while it is in use.
    var unusedSince: ContinuousClock.Instant? { state.withLock { $0.users > 0 ? nil : $0.lastUse } }

    // MARK: - For the indexer

    /// Whether the pull would end sooner if the indexer took the pieces instead of the disk.
    var delaysPull: Bool { state.withLock { $0.hasFallenBehind } && !isShared }

    func noteSlowDisk() { state.withLock { $0.hasFallenBehind = true } }

    private var isShared: Bool {
        state.withLock { $0.isRequestedByPeer } || tables.values.contains(where: \.isFromPeers)
    }

    var hasGaps: Bool { state.withLock { !$0.bypassed.isEmpty } }

    func attach(_ bypass: SpoolBypass) { state.withLock { $0.bypass = bypass } }

    private func bypasses(_ piece: LayerPieces.Piece, in buffer: File) async -> Bool {
        guard let bypass = state.withLock({ $0.bypass }), pieces.layers.count == 1, delaysPull else { return false }
        // After a failure the piece is written, which reports the error.
        let isPassed: Bool? = try? await bypass.pass(piece.number) {
            try await source.work.run { try buffer.bytes(at: 0, count: piece.range.count) }
        }
        return isPassed == true
    }

    // MARK: - PieceStore

    var isLost: Bool { state.withLock { $0.isLost } }
    var waitsForPeers: Bool { state.withLock { $0.latePieces < Self.maxLatePieces } }
    func noteLatePiece() { state.withLock { $0.latePieces += 1 } }

    func part(_ number: Int, of blob: Digest) -> PeerPart? { pieces.number(number, of: blob).map(parts.part) }

    func note(_ number: Int, of blob: Digest, isHere: Bool) {
        guard let number = pieces.number(number, of: blob) else { return }
        state.withLock { $0.residency.note(number, isHere: isHere && !$0.bypassed.contains(number)) }
    }

    func keep(_ number: Int, of blob: Digest, from buffer: File, isRequested: Bool) async -> PieceTable.Location? {
        guard !isLost, let number = pieces.number(number, of: blob) else { return nil }
        let piece: LayerPieces.Piece = pieces.all[number]
        if isRequested, await bypasses(piece, in: buffer) {
            state.withLock { _ = $0.bypassed.insert(number) }
            reservation.release(UInt64(piece.range.count))
            return nil
        }
        do {
            try await source.work.run { [file, reservation] in
                try reservation.checkRoom(for: UInt64(piece.range.count))
                try file.writeAll(try buffer.bytes(at: 0, count: piece.range.count), at: piece.offset)
            }
            let isBehind: Bool = backlog.withLock { bytes in
                bytes += piece.range.count
                return bytes > Self.maxBacklog
            }
            state.withLock { _ = $0.bypassed.remove(number) }
            if isBehind, SpoolBypass.exceedsPageCache(pieces.totalSize) { noteSlowDisk() }
            try writeback.add(piece.offset..<piece.offset + UInt64(piece.range.count))
            reservation.release(UInt64(piece.range.count))
            return PieceTable.Location(file: file, offset: piece.offset)
        } catch {
            // The pull goes on without the file, and needs its space. At worst, that is free once the pull has ended.
            let wasLost: Bool = state.withLock { exchange(&$0.isLost, with: true) }
            reservation.release()
            if !wasLost { source.peers?.partTable.remove(parts.id, of: self) }
            if !wasLost { ToleratedErrors.note("cannot keep a layer's pieces for peers", error) }
            try? await source.work.run { [file] in try file.truncate(to: 0) }
            return nil
        }
    }

    // MARK: - For peers

    var residency: PartResidency { state.withLock { $0.isLost ? PartResidency(.gone) : $0.residency } }

    /// `number` counts the pieces of the whole image.
    func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        let piece: LayerPieces.Piece = pieces.all[number]
        guard let table = tables[piece.layer] else { return .absent }
        state.withLock { $0.isRequestedByPeer = true }
        let isWanted: Bool = state.withLock { $0.wanted.contains(piece.layer) }
        let answer: PartAnswer = await PieceDownload(table: table, store: self, source: source)
            .answer(piece.number, mayFetch: mayFetch, wait: wait, relays: isWanted ? relays : nil)
        if case .here = answer { touch() }
        return answer
    }

    /// Stops serving a piece that a peer found wrong. A layer that is still being pulled gets its own verdict.
    func handleComplaint(about number: Int, from peer: NodeName) {
        let piece: LayerPieces.Piece = pieces.all[number]
        guard has(piece.layer), tables[piece.layer]?.move(piece.number, from: nil, to: nil) == true else { return }
        state.withLock { $0.residency.note(number, isHere: false) }
    }
}

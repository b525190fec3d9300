import ChunkCore
import Cluster
import Concurrency
import Downloads
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// The phases of a download.
package enum FilePhase: Comparable, Sendable {
    case abandoned
    /// It waits for other files, and fetches only the pieces that peers request.
    case queued
    case running
    /// It is verified, and its pull ended at this time.
    case released(ContinuousClock.Instant)
    case verified
}

/// Keeps the pieces of a model's file for peers while it is downloaded. Thread-safe.
///
/// A piece stays in memory until the gate has appended it to its draft, from which peers are served afterwards. Only
/// pieces that peers request before this node needs them go to a scratch file.
package final class FilePieces: PartProvider, PieceStore {
    private struct State {
        var phase: FilePhase = .queued
        var users: Int = 1
        var scratch: File?
        var isScratchFull: Bool = false

        var isActive: Bool { phase == .queued || phase == .running }
    }

    /// Limit of the time between the end of a pull and the opening of its model, in which its downloads still serve.
    private static let handoverTime: Duration = .seconds(10)

    package let file: SharedFile
    package let source: PieceSource
    private let table: PieceTable
    private let directory: String
    private let relays: SharedAllowance
    private let state: Mutex<State> = Mutex(State())

    /// The caller is its first user.
    /// - Parameter relays: bounds the pieces that the node fetches only for peers.
    init(_ file: SharedFile, from source: PieceSource, scratchDirectory: String, relays: SharedAllowance) {
        (self.file, self.source, directory, self.relays) = (file, source, scratchDirectory, relays)
        table = PieceTable(Descriptor(mediaType: "", digest: file.content.digest, size: file.content.size))
    }

    package var download: PieceDownload { PieceDownload(table: table, store: self, source: source) }

    // MARK: - Phases

    package var phase: FilePhase { state.withLock { $0.phase } }

    package func retain() { state.withLock { $0.users += 1 } }

    package func release() {
        let isUnfinished: Bool = state.withLock { state in
            state.users -= 1
            if state.users == 0, state.phase == .verified { state.phase = .released(.now) }
            return state.users == 0 && state.isActive
        }
        if isUnfinished { enter(.abandoned) }
    }

    /// Every phase but `running` frees the scratch file and the buffers. Only `verified` keeps the draft.
    func enter(_ phase: FilePhase) {
        state.withLock { $0.phase = phase }
        guard phase != .running else { return }
        let scratch: File? = state.withLock { $0.scratch.take() }
        table.freeBuffers()
        let locations: [PieceTable.Location] = phase == .verified ? [] : table.clear()
        // Closing the last descriptor of a large unlinked file blocks.
        source.work.post { withExtendedLifetime((scratch, locations)) {} }
    }

    // MARK: - PieceStore

    package let waitsForPeers: Bool = true
    package func noteLatePiece() {}
    package func part(_ number: Int) -> PeerPart { parts.part(number) }
    /// `PartTable` reads `residency`.
    package func note(_ number: Int, isHere: Bool) {}

    package func keep(_ number: Int, from buffer: File, isRequested: Bool) async -> PieceTable.Location? {
        guard !isRequested, state.withLock({ $0.isActive }) else { return nil }
        do { return try await source.work.run { try self.spill(number, from: buffer) } } catch {
            state.withLock { $0.isScratchFull = true }
            // The disk budget refuses optional data with ENOSPC.
            if (error as? SystemError)?.errno != ENOSPC {
                ToleratedErrors.note("cannot keep a file's piece for peers", error)
            }
            return nil
        }
    }

    /// Writes a piece to the scratch file, which is sparse and has no name. It blocks.
    private func spill(_ number: Int, from buffer: File) throws -> PieceTable.Location {
        let range: Range<UInt64> = file.range(of: number)
        let reservation: SpaceBudget.Reservation? = try source.fetcher.budget?.reserve(UInt64(range.count))
        defer { reservation?.release() }
        let scratch: File = try state.withLock { $0.scratch } ?? File.scratch(in: directory)
        state.withLock { if $0.isActive { $0.scratch = scratch } }
        try scratch.writeAll(try buffer.bytes(at: 0, count: range.count), at: range.lowerBound)
        return PieceTable.Location(file: scratch, offset: range.lowerBound)
    }

    // MARK: - For peers

    package var parts: PartSet { file.parts }

    package var residency: PartResidency {
        let phase: FilePhase = phase
        switch phase {
        case .abandoned: return PartResidency(.gone)
        case .verified: return PartResidency(.verified)
        case .released(let time): return PartResidency(.now > time + Self.handoverTime ? .gone : .released)
        case .queued, .running:
            var residency = PartResidency(phase == .queued ? .queued : .active, count: table.count)
            for piece in table.held.keys { residency.note(piece, isHere: true) }
            return residency
        }
    }

    /// The gate verifies the file when its download ends.
    package func handleComplaint(about number: Int, from peer: NodeName) {}

    package func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        let mayRelay: Bool = state.withLock { $0.isActive && !$0.isScratchFull }
        return await download.answer(number, mayFetch: mayFetch, wait: wait, relays: mayRelay ? relays : nil)
    }
}

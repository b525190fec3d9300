import ChunkCore
import Cluster
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Passes the pieces of a download to clients as they arrive. Thread-safe.
///
/// The clients verify the blob themselves. The last piece waits until this node has verified it too. A piece that the
/// spool has not written stays in memory until a client has taken it, and the download waits for that.
package final class BlobStream: Sendable {
    /// One response.
    package final class Reader: Sendable {
        private let stream: BlobStream
        /// The pass that it has received bytes from.
        private let pass = Mutex<Int?>(nil)

        fileprivate init(_ stream: BlobStream) { self.stream = stream }

        deinit { stream.update { $0.readers -= 1 } }

        /// The piece that contains `range`. Nil if it does not arrive in time. Throws if it never will, or if the earlier
        /// pieces of this response may have been wrong.
        package func piece(with range: Range<UInt64>, within limit: Duration) async throws -> Piece? {
            guard let (piece, current) = try await stream.take(range, of: pass.withLock { $0 }, within: limit) else {
                return nil
            }
            pass.withLock { $0 = current }
            return piece
        }
    }

    package enum Piece: Sendable {
        /// At its offset in the blob.
        case file(File)
        case memory([UInt8])
    }

    /// The clients got forged or damaged bytes, or have all gone.
    package enum Interruption: Error { case wrongBytes, abandoned }

    private struct State {
        /// Counts the digest mismatches. Each begins a new pass over the blob.
        var pass: Int = 0
        /// Those of the pieces that clients may have.
        var checksums: [PieceChecksum] = []
        /// Pieces in memory, each with the number of its bytes that no client has taken.
        var unsent: [Int: (bytes: [UInt8], left: Int)] = [:]
        /// No client has asked for the bytes before this offset.
        var firstWanted: UInt64
        var readers: Int = 0
        /// The offsets that readers are waiting for.
        var awaited: [UInt64] = []
        var lastChange: ContinuousClock.Instant = .now
        var download: PieceDownload?
        var failure: (any Error)?
    }

    /// 8 MiB of memory.
    private static let maxUnsent: Int = 2
    /// How long a client that has stalled may delay another.
    private static let stallTime: Duration = .seconds(10)
    /// Time without a response after which the client is taken to be gone. It may request the blob in many ranges.
    package static let idleTime: Duration = .seconds(60)
    /// Slower pieces are fetched one at a time. Together they would take longer than peers wait for one.
    private static let slowPiece: Duration = .seconds(3)
    /// `PartTable` stops looking for a download's peers ten minutes after it has last joined.
    private static let joinInterval: Duration = .seconds(120)

    package let blob: Descriptor
    private let stallTime: Duration
    private let state: Mutex<State>
    private let changes = Signal()

    /// - Parameter offset: the first byte that is requested.
    package init(_ blob: Descriptor, from offset: UInt64, stallTime: Duration? = nil) {
        self.blob = blob
        self.stallTime = stallTime ?? Self.stallTime
        state = Mutex(State(firstWanted: offset))
    }

    /// Whether peers' pieces are being downloaded again from the origin, to find out which were wrong.
    package var isRepeating: Bool { state.withLock { $0.pass > 0 && $0.failure == nil } && !isComplete }
    package var isComplete: Bool { checksums.count == count }
    package var checksums: [PieceChecksum] { state.withLock { $0.checksums } }
    /// Whether no client has been here for `idleTime`.
    package var isIdle: Bool { state.withLock { $0.readers == 0 && .now - $0.lastChange >= Self.idleTime } }

    private var count: Int { LayerPieces.count(in: blob.size) }

    private func update<Value: Sendable>(_ change: (inout State) -> Value) -> Value {
        defer { changes.wake() }
        return state.withLock { state in
            state.lastChange = .now
            return change(&state)
        }
    }

    // MARK: - Clients

    package func reader(from offset: UInt64) -> Reader {
        update { state in
            state.readers += 1
            state.firstWanted = min(state.firstWanted, offset)
        }
        return Reader(self)
    }

    /// Ends all responses with this error.
    package func fail(_ error: any Error) {
        update { state in
            state.failure = error
            state.unsent = [:]
            state.download = nil
        }
    }

    private func take(_ range: Range<UInt64>, of pass: Int?, within limit: Duration) async throws -> (Piece, pass: Int)?
    {
        let number = Int(range.lowerBound / LayerPieces.size)
        func isDecided(_ state: State) -> Bool {
            state.checksums.count > number || state.failure != nil || state.pass != pass ?? state.pass
        }
        state.withLock { $0.awaited.append(range.lowerBound) }
        await changes.wait(atMost: limit) { state.withLock { isDecided($0) } }
        let seen: State = update { state in
            if let index = state.awaited.firstIndex(of: range.lowerBound) { state.awaited.remove(at: index) }
            defer { state.unsent = state.unsent.filter { $1.left > 0 } }
            if state.checksums.count > number { state.unsent[number]?.left -= range.count }
            return state
        }
        try Task.checkCancellation()
        if let failure = seen.failure { throw failure }
        guard seen.pass == pass ?? seen.pass else { throw Interruption.wrongBytes }
        guard seen.checksums.count > number, let download = seen.download else { return nil }
        if let bytes = seen.unsent[number]?.bytes { return (.memory(bytes), seen.pass) }
        // It is fetched again if it was not kept, or has been lost since.
        let (bytes, location) = try await download.piece(number)
        guard await download.source.work.run({ PieceChecksum(bytes) }) == seen.checksums[number] else {
            throw Interruption.wrongBytes
        }
        return (location.offset == nil ? .memory(bytes) : .file(location.file), seen.pass)
    }

    // MARK: - The download

    /// Downloads the blob, and returns the checksums of its pieces once it is verified. Clients get the last piece only
    /// with `finish`.
    /// - Parameter extra: bounds the pieces in flight beyond the first.
    package func run(_ download: PieceDownload, extra: SharedAllowance) async throws -> [PieceChecksum] {
        update { $0.download = download }
        while true {
            let generation: Int = download.table.generation
            let (found, checksums) = try await pass(download, extra)
            if found == blob.digest {
                download.confirm()
                return checksums
            }
            // A pull that shares the spool may have noticed the mismatch first.
            if download.table.generation == generation {
                // The origin's bytes are not replaced, since the client would get the same ones there.
                let hadPeers: Bool = download.table.isFromPeers
                guard await download.noteDigestMismatch(), hadPeers else {
                    throw RegistryError(
                        .digestMismatch,
                        "blob of \(download.source.origin.name) hashes to \(found), expected \(blob.digest)")
                }
            }
            update { state in
                state.pass += 1
                if !state.checksums.isEmpty { state.firstWanted = blob.size }
                state.checksums = []
                state.unsent = [:]
            }
        }
    }

    package func finish(_ checksums: [PieceChecksum]) { update { $0.checksums = checksums } }

    /// Waits until the clients have taken the pieces that are in memory, and drops those that remain after `idleTime`.
    package func drain() async {
        await changes.wait(atMost: Self.idleTime) { state.withLock { $0.unsent.isEmpty } }
        state.withLock { $0.unsent = [:] }
    }

    private func pass(_ download: PieceDownload, _ extra: SharedAllowance) async throws -> (Digest, [PieceChecksum]) {
        let table: PieceTable = download.table
        var pieces = download.pieces(of: blob.digest, guaranteed: 1, extra: extra) { number in
            // This raises the piece's rank, if a prefetch is fetching it.
            table.noteRelayed(number)
            _ = try await download.place(of: number)
        }
        defer {
            pieces.close()
            table.freeBuffers()
        }
        let hasher = BlobHasher()
        var checksums: [PieceChecksum] = []
        var window = PieceWindow()
        var width: Int = 1
        var joined: ContinuousClock.Instant = .now
        while let piece = try await pieces.next(window: width) {
            window.note(piece.elapsed, wasAwaited: piece.wasAwaited)
            width = piece.elapsed > Self.slowPiece || table.pace.isSlow ? 1 : window.pieces
            let (bytes, location) = try await download.piece(piece.number)
            let checksum: PieceChecksum = await download.source.work.run { hasher.add(bytes) }
            checksums.append(checksum)
            if location.offset == nil { try await hold(bytes, as: piece.number) }
            if piece.number < count - 1 { update { $0.checksums.append(checksum) } }
            if .now - joined > Self.joinInterval, let provider = download.store as? any PartProvider {
                joined = .now
                await download.source.peers?.partTable.join([provider])
            }
        }
        return (hasher.finalize(), checksums)
    }

    /// Keeps a piece for the clients, once they have taken enough of the earlier ones.
    private func hold(_ bytes: [UInt8], as number: Int) async throws {
        while await !changes.wait(atMost: stallTime, until: { state.withLock { $0.unsent.count < Self.maxUnsent } }) {
            try Task.checkCancellation()
            if isIdle { throw Interruption.abandoned }
            // A stalled client can have its pieces fetched again.
            state.withLock { state in
                guard let next = state.awaited.min() else { return }
                state.unsent = [:]
                state.firstWanted = next
            }
        }
        let range: Range<UInt64> = LayerPieces.range(of: number, in: blob.size)
        state.withLock { state in
            guard state.firstWanted < range.upperBound else { return }
            state.unsent[number] = (bytes, range.clamped(to: state.firstWanted..<blob.size).count)
        }
    }
}

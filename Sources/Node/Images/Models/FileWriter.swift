import ChunkModel
import Cluster
import Fetching
import LinuxSystem
import RegistryClient

/// Fetches the pieces of a file in parallel, and appends them to the gate's draft in order.
struct FileWriter: Sendable {
    /// Pieces of one file under way. 32 bring about 1.3 GB/s at 50 ms and 90 MB/s per connection, as much as one
    /// thread hashes. The window starts small, so that the gate can begin to hash early.
    private static let window: (least: Int, first: Int, most: Int) = (2, 6, 32)
    /// A piece that takes longer shows that the link is the limit. More pieces would only delay readers.
    private static let slowPiece: Duration = .seconds(3)
    /// Further attempts for a piece, after pauses of 1 to 32 s. A file that fails starts over, and may be very large.
    private static let maxRetries: Int = 6
    private static let maxPause: Duration = .seconds(300)

    private struct Piece: Sendable {
        let buffer: File
        let begun: ContinuousClock.Instant
        let ended: ContinuousClock.Instant
    }

    let gate: GateClient
    let priority: PullPriority
    /// Pieces beyond the smallest window, all files together.
    let extraPieces: SharedAllowance

    /// `progress` gets the number of bytes that the draft has.
    func write(_ download: FilePieces, progress: (UInt64) -> Void) async throws {
        let file: SharedFile = download.file
        var fetches: [Task<Piece, any Error>] = []
        var (window, extra): (Int, Int) = (Self.window.first, 0)
        defer {
            for fetch in fetches { fetch.cancel() }
            _ = extraPieces.resize(extra, to: 0)
        }
        for number in 0..<file.pieceCount {
            let wanted: Int = min(window, file.pieceCount - number)
            extra = extraPieces.resize(extra, to: max(0, max(wanted, fetches.count) - Self.window.least))
            while fetches.count < min(wanted, Self.window.least + extra) {
                let next: Int = number + fetches.count
                fetches.append(Task { try await fetch(next, of: download) })
            }
            let needed: ContinuousClock.Instant = .now
            let first: Task<Piece, any Error> = fetches.removeFirst()
            let piece: Piece = try await withTaskCancellationHandler {
                try await first.value
            } onCancel: {
                first.cancel()
            }
            try Task.checkCancellation()
            if piece.ended - piece.begun > Self.slowPiece {
                window = max(Self.window.first, window - 1)
            } else if piece.ended > needed {
                window = min(Self.window.most, window * 2)
            }
            try await gate.appendLayer(file.layer, piece.buffer, count: file.range(of: number).count)
            download.noteAppended(piece.buffer)
            progress(file.range(of: number).upperBound)
        }
    }

    private func fetch(_ number: Int, of download: FilePieces) async throws -> Piece {
        try await priority.admit(UInt64(download.file.range(of: number).count), of: download.file.layer)
        let begun: ContinuousClock.Instant = .now
        var retries: Int = 0
        while true {
            do {
                let buffer: File = try await download.buffer(with: number)
                return Piece(buffer: buffer, begun: begun, ended: .now)
            } catch let error as RegistryError {
                // Nothing is lost if the first piece fails, so an outage is reported at once.
                let isOutage: Bool = [.unreachable, .serverError, .circuitOpen].contains(error.code)
                guard retries < Self.maxRetries, error.code == .rateLimited || isOutage && number > 0 else {
                    throw error
                }
                try await Task.sleep(for: min(Self.maxPause, max(error.retryAfter ?? .zero, .seconds(1 << retries))))
                retries += 1
            }
        }
    }
}

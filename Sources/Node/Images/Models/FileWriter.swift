import ChunkModel
import Cluster
import Concurrency
import Fetching
import LinuxSystem
import OCISpec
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

    let gate: GateClient
    let priority: PullPriority
    /// Pieces beyond the smallest window, all files together.
    let extraPieces: SharedAllowance
    var stalls: StalledDownloads = StalledDownloads()

    /// `progress` gets the number of bytes that the draft has.
    func write(_ download: FilePieces, progress: (UInt64) -> Void) async throws {
        let file: SharedFile = download.file
        var pieces: OrderedDownload<File> = OrderedDownload(
            count: file.pieceCount, guaranteed: Self.window.least, extra: extraPieces,
            admit: { try await priority.admit(UInt64(file.range(of: $0).count), of: file.layer) },
            fetch: { try await fetch($0, of: download) })
        defer { pieces.close() }
        var window: Int = Self.window.first
        while let piece = try await pieces.next(window: window) {
            if piece.elapsed > Self.slowPiece {
                window = max(Self.window.first, window - 1)
            } else if piece.wasAwaited {
                window = min(Self.window.most, window * 2)
            }
            try await gate.appendLayer(file.layer, piece.value, count: file.range(of: piece.number).count)
            download.noteAppended(piece.value)
            progress(file.range(of: piece.number).upperBound)
        }
    }

    private func fetch(_ number: Int, of download: FilePieces) async throws -> File {
        let repository: String = download.source.origin.name
        var retries: Int = 0
        defer { if retries > 0 { stalls.end(repository) } }
        while true {
            do { return try await download.buffer(with: number) } catch let error as RegistryError {
                // Nothing is lost if the first piece fails, so an outage is reported at once.
                let isOutage: Bool = [.unreachable, .serverError, .circuitOpen].contains(error.code)
                guard retries < Self.maxRetries, error.code == .rateLimited || isOutage && number > 0 else {
                    throw error
                }
                if retries == 0 { stalls.begin(repository, error: error.message) }
                let pause: Duration = max(error.retryAfter ?? .zero, .seconds(1 << retries))
                retries += 1
                try await Task.sleep(for: min(Self.maxPause, pause))
            }
        }
    }
}

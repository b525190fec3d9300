import Concurrency
import Glibc
import LinuxSystem

/// Takes the pieces of a layer to its upload in memory while the disk is too slow for them. Thread-safe.
///
/// A peer that begins its pull later gets the omitted pieces from the registry. The registry also sends them again if
/// the upload or the download has to restart.
final class SpoolBypass: Sendable {
    enum Decision { case pass, wait, write }

    /// How far an upload has come. A value.
    struct Progress {
        /// The first piece that the upload has not taken.
        var next: Int = 0
        var isOver: Bool = false

        /// The time since the upload's start until which a pull waits for it.
        var allowedTime: Duration { grace + timePerPiece * next }

        /// - Parameter elapsed: the time since the upload's start.
        func decide(_ number: Int, elapsed: Duration) -> Decision {
            guard !isOver, number >= next else { return .write }
            if number < next + window { return .pass }
            return elapsed < allowedTime ? .wait : .write
        }
    }

    /// 64 MiB of memory.
    static let window: Int = 16
    /// A pull waits for an upload that averages 40 MB/s. Writing both files and pieces to a cloud disk is no faster.
    private static let timePerPiece: Duration = .milliseconds(100)
    private static let grace: Duration = .seconds(2)

    private let start: ContinuousClock.Instant = .now
    private let state = Monitor<(progress: Progress, pieces: [Int: [UInt8]])>((Progress(), [:]))
    private let changes = Signal()

    /// False if the piece has to be written.
    func pass(_ number: Int, bytes: () async throws -> [UInt8]) async throws -> Bool {
        while true {
            try Task.checkCancellation()
            let seen: UInt64 = changes.generation
            let progress: Progress = state.withLock { $0.progress }
            switch progress.decide(number, elapsed: .now - start) {
            case .write: return false
            case .wait: await changes.wait(after: seen, atMost: max(.zero, start + progress.allowedTime - .now))
            case .pass:
                let piece: [UInt8] = try await bytes()
                state.withLock { $0.pieces[number] = piece }
                return true
            }
        }
    }

    /// Notes that the upload has reached this piece. Nil unless it was passed.
    func take(_ number: Int) -> [UInt8]? {
        defer { changes.wake() }
        return state.withLock { state in
            state.progress.next = number
            return state.pieces.removeValue(forKey: number)
        }
    }

    func end() {
        state.withLock { ($0.progress.isOver, $0.pieces) = (true, [:]) }
        changes.wake()
    }

    /// Whether the pieces and files of a layer are more than the kernel leaves unwritten. Otherwise no start waits for them.
    static func exceedsPageCache(_ size: UInt64, vmstat: [UInt8]? = try? readProcFile("/proc/vmstat")) -> Bool {
        let words: [Substring] = String(decoding: vmstat ?? [], as: UTF8.self).split(whereSeparator: \.isWhitespace)
        let pages: UInt64? = words.drop { $0 != "nr_dirty_background_threshold" }.dropFirst().first
            .flatMap { UInt64($0) }
        return size / UInt64(getpagesize()) * 3 > pages ?? 0
    }
}

import ChunkCore
import Cluster
import ControlAPI
import Glibc
import LazyIndex
import LinuxSystem
import OCISpec

/// Takes the pieces of a large layer to its upload in memory, so that they are not written to the disk:
/// docs/internals/formats/lazy.md, "Solo pulls". Thread-safe.
final class SpoolBypass: Sendable {
    enum Decision { case pass, wait, write }

    /// Why peers stop waiting.
    enum Delay: String {
        case layer = "the layer reaches the indexer at less than 40 MB/s"
        case image = "the pull continues long after the layer's upload"
    }

    /// How far an upload has come. A value.
    struct Progress {
        /// The first piece that the upload has not taken.
        var next: Int = 0
        var isOver: Bool = false
        /// When the upload would have reached `next` at the minimum rate. A fast start earns no credit.
        var due: Duration = .zero

        /// Once true, it stays true. All times count from the upload's start.
        func isTooSlow(elapsed: Duration) -> Bool { elapsed - due > maxLag }

        mutating func reach(_ number: Int, elapsed: Duration) {
            if !isTooSlow(elapsed: elapsed) { due = min(elapsed, due + timePerPiece * (number - next)) }
            next = number
        }

        func decide(_ number: Int, isDiskSlow: Bool, elapsed: Duration) -> Decision {
            // A pull that is about to become too slow would only leave gaps for its peers.
            let isInTime: Bool = elapsed - due <= (isDiskSlow ? maxLag : maxLag / 2)
            guard !isOver, isInTime, number >= max(next, keptPieces) else { return .write }
            if number < next + window { return .pass }
            return isDiskSlow && elapsed < grace + timePerPiece * next ? .wait : .write
        }
    }

    /// A smaller layer would save less time than peers lose by waiting for its index.
    static let minLayerSize: UInt64 = 512 << 20
    /// The first 256 MiB stay for peers that begin at about the same time.
    static let keptPieces: Int = 64
    /// 64 MiB of memory.
    static let window: Int = 16
    /// About 40 MB/s, the rate of a pull that writes both files and pieces to a cloud disk.
    private static let timePerPiece: Duration = .milliseconds(100)
    private static let grace: Duration = .seconds(2)
    private static let maxLag: Duration = .seconds(10)
    /// Longest wait for the rest of the image after the upload, and for the index after the pull.
    static let maxFollowUp: Duration = .seconds(30)
    private static let pollInterval: Duration = .milliseconds(10)

    let blob: Digest
    private let elapsed: @Sendable () -> Duration
    private let state = Monitor<(progress: Progress, pieces: [Int: [UInt8]])>((Progress(), [:]))
    private let onPass: @Sendable (SpoolBypass) -> Void

    init(_ blob: Digest, clock: (@Sendable () -> Duration)? = nil, onPass: @escaping @Sendable (SpoolBypass) -> Void) {
        self.blob = blob
        elapsed = clock ?? { [start = ContinuousClock.now] in .now - start }
        self.onPass = onPass
    }

    /// False if the piece has to be written.
    func pass(_ number: Int, isDiskSlow: Bool, bytes: () async throws -> [UInt8]) async throws -> Bool {
        while true {
            switch state.withLock({ $0.progress }).decide(number, isDiskSlow: isDiskSlow, elapsed: elapsed()) {
            case .write: return false
            case .wait: try await Task.sleep(for: Self.pollInterval)
            case .pass:
                let piece: [UInt8] = try await bytes()
                state.withLock { $0.pieces[number] = piece }
                onPass(self)
                return true
            }
        }
    }

    /// Notes that the upload has reached this piece. Nil unless it was passed.
    func take(_ number: Int) -> [UInt8]? {
        state.withLock { state in
            state.progress.reach(number, elapsed: elapsed())
            return state.pieces.removeValue(forKey: number)
        }
    }

    func end() { state.withLock { ($0.progress.isOver, $0.pieces) = (true, [:]) } }

    /// The time that these bytes take at the minimum rate.
    static func allowance(for bytes: UInt64) -> Duration { timePerPiece * (bytes / LayerPieces.size) }

    /// Waits until the upload and the pull have ended. Returns a reason as soon as either is too slow.
    func delay(of pull: ArrivingLayers) async throws -> Delay? {
        while case let progress = state.withLock({ $0.progress }), !progress.isOver {
            if progress.isTooSlow(elapsed: elapsed()) { return .layer }
            try await Task.sleep(for: ArrivingLayers.pollInterval)
        }
        let end: ContinuousClock.Instant =
            .now + min(Self.maxFollowUp, Self.timePerPiece * state.withLock { $0.progress.next })
        while pull.isPulling, .now < end { try await Task.sleep(for: ArrivingLayers.pollInterval) }
        return pull.isPulling ? .image : nil
    }

    /// Whether the pieces and files of a layer are more than the kernel leaves unwritten. Otherwise no start waits for them.
    static func exceedsPageCache(_ size: UInt64, vmstat: [UInt8]? = try? readProcFile("/proc/vmstat")) -> Bool {
        let words: [Substring] = String(decoding: vmstat ?? [], as: UTF8.self).split(whereSeparator: \.isWhitespace)
        let pages: UInt64? = words.drop { $0 != "nr_dirty_background_threshold" }.dropFirst().first
            .flatMap { UInt64($0) }
        return size / UInt64(getpagesize()) * 3 > pages ?? 0
    }
}

extension ResolvedManifest {
    /// The key of a layer that a node may pull solo, because others can use its index afterwards.
    func soloKey(of layer: OCIImage.Layer) -> LayerKey? {
        let isEligible: Bool =
            layer.descriptor.size >= SpoolBypass.minLayerSize && layer.mayBeLazy
            && fullReasons[layer.diffID] == .noIndex
        return isEligible ? layerKeys[layer.pair] : nil
    }
}

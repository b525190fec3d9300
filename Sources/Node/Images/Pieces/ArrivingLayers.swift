import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec

/// Reads the pieces of a running pull from its spools. It fetches nothing, and the pull never waits for it. Thread-safe.
final class ArrivingLayers: Sendable {
    static let pollInterval: Duration = .milliseconds(50)
    /// The wait for one piece. The indexer revokes the right to upload after 30 s.
    private static let maxGap: Duration = .seconds(20)
    /// Time without a piece after which a pull counts as stalled.
    private static let stall: Duration = .seconds(3)

    /// By the digest of the compressed layer.
    private let spools: [Digest: LayerSpool]
    private let isOver = Monitor<Bool>(false)
    private let lastProgress = Monitor<ContinuousClock.Instant?>(nil)

    init(_ spools: [Digest: LayerSpool]) { self.spools = spools }

    func noteProgress(at now: ContinuousClock.Instant = .now) { lastProgress.withLock { $0 = now } }

    /// Whether an indexer on this machine would slow the pull. Each of three concurrent layers takes two cores, and so
    /// does the indexer with its upload.
    func needsAllCores(layers: Int, cores: Int = Processors.usable, at now: ContinuousClock.Instant = .now) -> Bool {
        cores < 2 * min(layers, 3) + 2 && now - (lastProgress.withLock { $0 } ?? now) < Self.stall
    }

    /// Whether to keep waiting for a piece. A stalled pull must not keep a peer from uploading the layer.
    static func keepsWaiting(after gap: Duration, isCompleteOnPeer: Bool) -> Bool {
        gap < (isCompleteOnPeer ? stall : maxGap)
    }

    var isPulling: Bool { !isOver.withLock { $0 } }
    func endPull() { isOver.withLock { $0 = true } }

    func hasBegun(_ blob: Digest, from repository: String) -> Bool {
        spools[blob]?.source.origin.name == repository && spools[blob]?.tables[blob]?.held[0]?.offset != nil
    }

    /// Passes on the pieces in order, unverified. False if one of them did not arrive.
    func read(_ blob: Digest, _ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws -> Bool {
        guard let spool = spools[blob], let table = spool.tables[blob] else { return false }
        for number in 0..<table.count {
            let start: ContinuousClock.Instant = .now
            while table.held[number]?.offset == nil, isPulling, !spool.isLost,
                Self.keepsWaiting(after: .now - start, isCompleteOnPeer: spool.isCompleteOnPeer)
            {
                try await Task.sleep(for: Self.pollInterval)
            }
            guard let location = table.held[number], let offset = location.offset else { return false }
            let range: Range<UInt64> = table.range(of: number)
            let bytes: [UInt8] = try await spool.source.work.run {
                try location.file.bytes(at: offset, count: range.count)
            }
            guard !spool.isLost else { return false }
            try await take(bytes, range.lowerBound)
        }
        return true
    }
}

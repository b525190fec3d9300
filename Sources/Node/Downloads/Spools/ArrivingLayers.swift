import ChunkCore
import LinuxSystem
import OCISpec

/// Reads the pieces of a running pull from its spools. It fetches nothing. Thread-safe.
package final class ArrivingLayers: Sendable {
    package static let pollInterval: Duration = .milliseconds(50)
    /// The wait for one piece. The indexer revokes the right to upload after 30 s.
    private static let maxGap: Duration = .seconds(20)
    /// Time without a piece after which a pull counts as stalled.
    private static let stall: Duration = .seconds(3)

    /// By the digest of the compressed layer.
    private let spools: [Digest: LayerSpool]
    private let isOver = Monitor<Bool>(false)

    package init(_ spools: [Digest: LayerSpool]) { self.spools = spools }

    /// Whether to keep waiting for a piece. A stalled pull must not keep a peer from uploading the layer.
    static func keepsWaiting(after gap: Duration, isCompleteOnPeer: Bool) -> Bool {
        gap < (isCompleteOnPeer ? stall : maxGap)
    }

    package var isPulling: Bool { !isOver.withLock { $0 } }
    package func endPull() { isOver.withLock { $0 = true } }

    package func hasBegun(_ blob: Digest, from repository: String) -> Bool {
        spools[blob]?.source.origin.name == repository && spools[blob]?.table.held[0]?.offset != nil
    }

    /// Passes on the pieces in order, unverified. False if one of them did not arrive.
    package func read(
        _ blob: Digest, through bypass: SpoolBypass? = nil,
        _ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void
    ) async throws -> Bool {
        guard let spool = spools[blob], !spool.hasGaps else { return false }
        let table: PieceTable = spool.table
        if let bypass { spool.attach(bypass) }
        defer { bypass?.end() }
        for number in 0..<table.count {
            guard let bytes = try await piece(number, of: table, in: spool, bypass), !spool.isLost else { return false }
            try await take(bytes, table.range(of: number).lowerBound)
        }
        return true
    }

    private func piece(
        _ number: Int, of table: PieceTable, in spool: LayerSpool, _ bypass: SpoolBypass?
    ) async throws -> [UInt8]? {
        let start: ContinuousClock.Instant = .now
        while true {
            // It is read first, since the last piece may arrive just before the pull ends.
            let mayArrive: Bool = isPulling && !spool.isLost
            if let bytes = bypass?.take(number) { return bytes }
            if let location = table.held[number], location.offset != nil {
                return try await spool.download(from: spool.source).readIntact(number, at: location)
            }
            guard mayArrive, Self.keepsWaiting(after: .now - start, isCompleteOnPeer: spool.isCompleteOnPeer) else {
                return nil
            }
            try await Task.sleep(for: Self.pollInterval)
        }
    }
}

import ChunkCore
import Concurrency
import FetchScheduling
import Integrity
import OCISpec

/// Reads a compressed layer in order for the indexer, which verifies it.
package struct SpoolReader: Sendable {
    /// The download that the reader follows has ended, stalled or lost a piece.
    package struct Interrupted: Error {}

    /// The wait for one piece. The indexer revokes the right to upload after 30 s.
    private static let maxGap: Duration = .seconds(20)
    /// Time without a piece after which a download counts as stalled.
    private static let stall: Duration = .seconds(3)

    private let blob: Descriptor
    private let spool: LayerSpool?
    /// Where missing pieces are fetched; nil if a running download brings them.
    private let source: PieceSource?
    private var mayBypassDisk: Bool = false

    /// What the spool lacks comes from the registry, as background work.
    package init(_ blob: Descriptor, spool: LayerSpool?, source: PieceSource) {
        self.blob = blob
        self.spool = spool
        self.source = source.forOthers
    }

    /// Takes the pieces of a running download as they arrive, and fetches nothing.
    package init(following spool: LayerSpool, mayBypassDisk: Bool) {
        blob = spool.table.blob
        self.spool = spool
        source = nil
        self.mayBypassDisk = mayBypassDisk
    }

    package var canStart: Bool {
        guard let source else { return spool?.hasGaps == false }
        return isStored || source.engine.hasSlot(for: queueEntry(source))
    }

    private var isStored: Bool { spool.map { $0.table.held.count == $0.table.count } ?? false }

    package func read(_ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws {
        let table: PieceTable = spool?.table ?? PieceTable(blob)
        func pass(_ piece: (Int) async throws -> [UInt8]) async throws {
            for number in 0..<table.count {
                try await take(try await piece(number), table.range(of: number).lowerBound)
            }
        }
        if let source {
            defer { table.freeBuffers() }
            let download = PieceDownload(table: table, store: spool, source: source)
            if isStored { return try await pass { try await fetch($0, download) } }
            try await source.engine.writing(queueEntry(source)) { try await pass { try await fetch($0, download) } }
        } else if let spool {
            let bypass: SpoolBypass? = mayBypassDisk ? spool.beginBypass() : nil
            defer { bypass?.end() }
            try await pass { try await arrival(of: $0, in: spool, bypass) }
        }
    }

    /// It writes no layer, so it has a random name, which no pull can join.
    private func queueEntry(_ source: PieceSource) -> DownloadQueue.Download {
        DownloadQueue.Download(
            layer: SHA256.hash((0..<16).map { _ in UInt8.random(in: 0...255) }), blob: blob.digest,
            registry: source.origin.registry, repository: source.origin.name, isFile: false, priority: .prefetch)
    }

    private func fetch(_ number: Int, _ download: PieceDownload) async throws -> [UInt8] {
        if download.table.state(of: number) != .stored {
            _ = try await download.source.engine.admitPiece(of: blob.digest, at: .prefetch)
        }
        return try await download.bytes(of: number)
    }

    /// Whether to keep waiting for a piece. A stalled pull must not keep a peer from uploading the layer.
    static func keepsWaiting(after gap: Duration, isCompleteOnPeer: Bool) -> Bool {
        gap < (isCompleteOnPeer ? stall : maxGap)
    }

    private func arrival(of number: Int, in spool: LayerSpool, _ bypass: SpoolBypass?) async throws -> [UInt8] {
        let start: ContinuousClock.Instant = .now
        while !spool.isLost {
            try Task.checkCancellation()
            let seen: UInt64 = spool.changes.generation
            // It is read first, since the last piece may arrive just before the download ends.
            let mayArrive: Bool = spool.unusedSince == nil
            if let bytes = bypass?.take(number) { return bytes }
            if let location = spool.table.held[number], location.offset != nil {
                guard let bytes = try await spool.download(from: spool.source).readIntact(number, at: location) else {
                    break
                }
                return bytes
            }
            guard mayArrive, Self.keepsWaiting(after: .now - start, isCompleteOnPeer: spool.isCompleteOnPeer) else {
                break
            }
            await spool.changes.wait(after: seen, atMost: Self.stall)
        }
        throw Interrupted()
    }
}

import ChunkCore
import FetchScheduling
import Integrity
import OCISpec

/// Reads a compressed layer for the indexer: from its spool, and what that lacks from the registry, as background work.
package struct IndexerDownload {
    package let blob: Descriptor
    private let spool: LayerSpool?
    private let source: PieceSource

    package init(blob: Descriptor, spool: LayerSpool?, source: PieceSource) {
        self.blob = blob
        self.spool = spool
        self.source = source
    }

    /// The right to upload expires, so a node asks for it only if it can start.
    package var canStart: Bool { isStored || source.engine.hasSlot(for: makeEntry()) }

    private var isStored: Bool { spool.map { $0.table.held.count == $0.table.count } ?? false }

    package func read(_ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws {
        if isStored { return try await readPieces(take) }
        try await source.engine.writing(makeEntry()) { try await readPieces(take) }
    }

    /// It writes no layer, so it has a random name, which no pull can join.
    private func makeEntry() -> DownloadQueue.Download {
        DownloadQueue.Download(
            layer: SHA256.hash((0..<16).map { _ in UInt8.random(in: 0...255) }), blob: blob.digest,
            registry: source.origin.registry, repository: source.origin.name, isFile: false, priority: .prefetch)
    }

    private func readPieces(_ take: ([UInt8], UInt64) async throws -> Void) async throws {
        let table: PieceTable = spool?.table ?? PieceTable(blob)
        let download = PieceDownload(table: table, store: spool, source: source.forOthers)
        defer { table.freeBuffers() }
        for number in 0..<table.count {
            if table.state(of: number) != .stored {
                _ = try await source.engine.admitPiece(of: blob.digest, at: .prefetch)
            }
            try await take(try await download.bytes(of: number), table.range(of: number).lowerBound)
        }
    }
}

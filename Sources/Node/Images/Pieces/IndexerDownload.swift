import ChunkCore
import FetchScheduling
import Integrity
import OCISpec

/// Reads a compressed layer for the indexer: from its spool, or else from the registry, as background work.
struct IndexerDownload {
    let blob: Descriptor
    let spool: LayerSpool?
    let source: PieceSource

    /// The right to upload expires, so a node asks for it only if it can start.
    var canStart: Bool { spool != nil || source.engine.hasSlot(for: makeEntry()) }

    func read(_ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws {
        if spool != nil { return try await readPieces(take) }
        try await source.engine.writing(makeEntry()) { try await readPieces(take) }
    }

    /// It writes no layer, so it has a random name, which no pull can join.
    private func makeEntry() -> DownloadQueue.Download {
        DownloadQueue.Download(
            layer: SHA256.hash((0..<16).map { _ in UInt8.random(in: 0...255) }), blob: blob.digest,
            registry: source.origin.registry, repository: source.origin.name, isFile: false, priority: .prefetch)
    }

    private func readPieces(_ take: ([UInt8], UInt64) async throws -> Void) async throws {
        let table: PieceTable = spool?.tables[blob.digest] ?? PieceTable(blob)
        let download = PieceDownload(table: table, store: spool, source: source.forOthers)
        defer { table.freeBuffers() }
        for number in 0..<table.count {
            try await take(try await download.bytes(of: number), table.range(of: number).lowerBound)
        }
    }
}

import OCISpec

/// How many layers an indexer takes at once, and how much of each may wait on its disk. Value type.
///
/// Small and large layers are admitted separately, so that large ones never keep a small one out.
package struct IndexerCapacity: Sendable {
    /// Compressed bytes of a small layer, which takes about two CPU seconds.
    static let smallLayer: UInt64 = 64 << 20
    /// Least number of pieces that may wait for each layer.
    private static let minBacklog: UInt64 = 4

    /// Limit of small layers, and of large ones. Some of them only wait for their next piece.
    let slots: Int
    /// Limit of bytes of one layer that are received and not yet indexed: a whole number of pieces.
    let backlog: UInt64
    /// Bytes of memory after which no further layer of a kind is admitted.
    private let budget: UInt64

    /// - Parameters:
    ///   - memory: bytes that the process may use. Each kind of layer gets a quarter, which the last one may exceed.
    ///   - cacheBytes: the limit of the cache. All backlogs together take up to half as much again.
    package init(cores: Int, memory: UInt64, cacheBytes: UInt64) {
        let piece = UInt64(IndexProtocol.pieceSize)
        slots = max(4, cores)
        backlog = max(Self.minBacklog, cacheBytes / 2 / UInt64(2 * slots) / piece) * piece
        budget = memory / 4
    }

    func admits(_ layer: IndexProtocol.Layer, besides running: [IndexProtocol.Layer]) -> Bool {
        let alike = running.filter { ($0.size <= Self.smallLayer) == (layer.size <= Self.smallLayer) }
        let rings = UInt64(alike.filter { $0.size > backlog }.count) * min(backlog, LayerIntake.ringSize)
        return alike.count < slots && alike.reduce(rings) { $0 + Self.memory(for: $1) } <= budget
    }

    /// An estimate: 24 MiB of buffers, and either zstd's window, which `--long` raises to 128 MiB, or the three copies
    /// of the checkpoints that exist while their file is written.
    private static func memory(for layer: IndexProtocol.Layer) -> UInt64 {
        (24 << 20) + (layer.compression == .zstd ? 4 * min(layer.size, 32 << 20) : min(layer.size / 30, 88 << 20))
    }
}

import Catalogue
import ChunkCore
import FetchScheduling
import OCISpec

/// The state of a chunk that a reader waits for.
package struct ChunkWait: Sendable {
    package let blob: BlobKey
    package var chunkBytes: Int?
    /// The registry of its image; nil while the blob has no description.
    package var registry: String?
    /// The scheduler's state of the chunk. Nil when it does not know the chunk: the miss is on its way here, or the
    /// bytes are being written.
    package var whereabouts: Whereabouts?
    /// The duration of the present request so far.
    package var asking: Duration?
    /// The names for people of the sources in `whereabouts`: `disk`, `peer/NAME`, `registry/HOST`.
    var names: [FetchSource: String] = [:]

    package func name(of source: FetchSource) -> String { names[source] ?? "\(source)" }

    /// - Parameter now: the engine's time.
    init(
        _ key: ChunkKey, of entry: FetchBlobTable.Entry, _ scheduler: FetchScheduler, _ sources: SourceTable,
        now: Duration
    ) {
        blob = entry.key
        if let description = entry.description {
            registry = description.reference.registry
            if key.chunk < description.layout.index.count { chunkBytes = description.layout.index[key.chunk].size }
        }
        whereabouts = scheduler.whereabouts(of: key)
        guard let found = whereabouts else { return }
        asking = found.begun.map { now - $0 }
        for source in [found.source, found.second].compactMap({ $0 }) + found.asked {
            names[source] = sources.name(of: source, entry)
        }
    }
}

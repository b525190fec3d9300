import Catalogue
import ChunkModel
import ChunkResolution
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
}

extension FetchEngine {
    /// The states of these chunks. Chunks of blobs that the engine does not know are left out.
    func waits(for addresses: [GateProtocol.ChunkAddress]) -> [GateProtocol.ChunkAddress: ChunkWait] {
        var out: [GateProtocol.ChunkAddress: ChunkWait] = [:]
        for at in addresses {
            guard let id = book.id(ofHandle: at.blob) else { continue }
            let (entry, chunk) = (book[id], Int(at.chunk))
            var wait = ChunkWait(blob: entry.key)
            if let description = entry.description {
                wait.registry = description.reference.registry
                if chunk < description.layout.index.count { wait.chunkBytes = description.layout.index[chunk].size }
            }
            wait.whereabouts = scheduler.whereabouts(of: ChunkKey(id, chunk))
            wait.asking = wait.whereabouts?.begun.map { now - $0 }
            if let found = wait.whereabouts {
                for source in [found.source, found.second].compactMap({ $0 }) + found.asked {
                    wait.names[source] = name(of: source, id)
                }
            }
            out[at] = wait
        }
        return out
    }
}

import Catalogue
import ChunkCore
import FetchScheduling

/// Reports on the engine's state. `FetchEventQueue` runs them on the engine's thread.
extension FetchEngine {
    func lostBlobs() -> [BlobKey: Loss] {
        var lost: [BlobKey: Loss] = [:]
        for (key, loss) in scheduler.lost(now: now) where !blobTable[key.blob].isResident(key.chunk) {
            lost[blobTable[key.blob].key] = loss
        }
        return lost
    }

    func refusedBlobs() -> [BlobKey: Int] {
        scheduler.refused.filter { !blobTable[$0.blob].isResident($0.chunk) }
            .reduce(into: [:]) { $0[blobTable[$1.blob].key] = $1.chunk }
    }

    /// Chunks of blobs that the engine does not know are left out.
    func waits(for addresses: [GateProtocol.ChunkAddress]) -> [GateProtocol.ChunkAddress: ChunkWait] {
        addresses.reduce(into: [:]) { waits, at in
            guard let id = blobTable.id(ofHandle: at.blob) else { return }
            waits[at] = ChunkWait(ChunkKey(id, Int(at.chunk)), of: blobTable[id], scheduler, sources, now: now)
        }
    }

    /// Leaves out the blobs of a recording, since nothing may be fetched before its readers ask.
    func progress(of keys: [BlobKey]) -> [BlobProgress] {
        keys.compactMap(blobTable.existing).filter { !recordings.covers($0) }.compactMap { BlobProgress(blobTable[$0]) }
    }
}

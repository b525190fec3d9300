import ChunkCore
import Cluster
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

// Where containerd keeps a layer, that is the node's only copy.
extension BlobCache {
    /// With `discard_unpacked_layers`, containerd has a layer only until its image is unpacked. One that is still there
    /// after this time is taken to stay.
    static let settlingTime: Duration = .seconds(900)
    /// Limit of containerd's files that are held open.
    private static let maxUnsettled: Int = 256

    /// Whether a layer that the mirror gives to containerd is expected to stay on this node without a copy here.
    package var reliesOnContainerd: Bool { containerd != nil && !state.withLock { $0.discardsLayers } }

    /// False also where containerd's blobs cannot be read. It blocks.
    package func isInContainerd(_ digest: Digest) -> Bool { containerd?.has(digest) == true }

    /// Makes containerd's file the copy of a layer that this process has just verified. False if containerd does not
    /// have it yet. It blocks.
    package func adopt(_ blob: Descriptor, checksums: [PieceChecksum], from origin: String) -> Bool {
        guard let copy: Copy = containerdsCopy(of: blob) else { return false }
        if stored(blob) == nil || !isKnown(blob.digest, in: origin) {
            // Without the record, the blob is downloaded again before it is served.
            tolerating("cannot record the origin of a mirrored blob") { try writeOrigin(origin, of: blob) }
        }
        if stored(blob) == nil { insert(blob, copy, checksums: checksums) }
        if let stored = stored(blob) { replaceFile(of: stored, with: copy) }
        return true
    }

    /// Notes that a layer has not appeared in containerd's store, so that later ones get a copy here.
    package func noteNotKept() { state.withLock { $0.discardsLayers = true } }

    private func containerdsCopy(of blob: Descriptor) -> Copy? {
        guard let file = containerd?.withBlob(blob.digest, { try $0.size() == blob.size ? $0 : nil }) else {
            return nil
        }
        let open: Int = state.withLock {
            $0.entries.values.count { if case .unsettled = $0.copy { true } else { false } }
        }
        return open < Self.maxUnsettled ? .unsettled(file, since: .now) : .containerd
    }

    /// Deletes the copies of layers that containerd keeps, saves those that it has discarded, and forgets those that it
    /// has removed later. It blocks.
    package func followContainerd(settlingTime: Duration = settlingTime) {
        guard let containerd else { return }
        for (digest, entry) in state.withLock({ $0.entries }) where !entry.isOwn || entry.size > Self.smallSize {
            switch entry.copy {
            case .own:
                let hasSettled: Bool = !entry.wasUsed(within: settlingTime)
                guard hasSettled || reliesOnContainerd, let copy = containerdsCopy(of: entry.stored.blob) else {
                    continue
                }
                if hasSettled { state.withLock { $0.discardsLayers = false } }
                replaceFile(of: entry.stored, with: hasSettled && entry.used != nil ? .containerd : copy)
            case .unsettled(_, let since) where containerd.has(digest):
                guard .now - since >= settlingTime else { continue }
                state.withLock { $0.discardsLayers = false }
                replaceFile(of: entry.stored, with: .containerd)
            case .unsettled(let file, _):
                noteNotKept()
                if (try? save(entry.stored, from: file)) != true { remove(entry.stored) }
            case .containerd:
                if !containerd.has(digest) { remove(entry.stored) }
            }
        }
    }

    /// Copies a discarded layer into the cache. False or an error if there is no room for it.
    private func save(_ stored: StoredBlob, from file: File) throws -> Bool {
        let blob: Descriptor = stored.blob
        let reservation: SpaceBudget.Reservation = try budget.reserve(blob.size, isRevocable: true)
        guard let draft = try begin(blob), let temporary = draft.path else { return false }
        for number in 0..<LayerPieces.count(in: blob.size) {
            let range: Range<UInt64> = LayerPieces.range(of: number, in: blob.size)
            try reservation.checkRoom(for: UInt64(range.count))
            try draft.file.writeAll(try file.bytes(at: range.lowerBound, count: range.count), at: range.lowerBound)
            reservation.release(UInt64(range.count))
        }
        try Directory.rename(temporary, to: path(blob.digest))
        state.withLock { $0[blob.digest]?.copy = .own }
        return true
    }
}

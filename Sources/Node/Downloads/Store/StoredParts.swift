import ChunkCore
import Cluster
import OCISpec

/// Serves peers the blobs that are stored whole, in the mirror's cache or by containerd.
package struct StoredParts: PartProvider {
    /// The blobs as they are at this moment. Thread-safe; must not block.
    package protocol Store: AnyObject, Sendable {
        func stored(_ blob: Descriptor) -> StoredBlob?
        /// Notes that a peer has received these bytes.
        func noteSent(_ bytes: UInt64, of blob: Digest)
    }

    package let parts: PartSet
    private let blob: Descriptor
    private let store: any Store

    /// The pieces of a blob, under one of its keys. Nil if it is too large to share.
    package init?(_ blob: Descriptor, key: LayerKey, in store: any Store) {
        guard blob.size <= LayerPieces.maxBlobSize else { return nil }
        parts = PartSet(blob, key: key)
        self.blob = blob
        self.store = store
    }

    package var owner: AnyObject { store }

    package var residency: PartResidency { PartResidency(store.stored(blob) == nil ? .gone : .stored) }

    package func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        guard let stored = store.stored(blob) else { return .absent }
        // A peer that gives no time expects the piece at once, and most blobs are verified in a moment.
        guard let isIntact = await stored.verify(within: max(wait, .seconds(2))) else { return .coming }
        guard isIntact, let file = await stored.file(withPiece: number) else { return .absent }
        let range: Range<UInt64> = LayerPieces.range(of: number, in: blob.size)
        return .here(file, from: range.lowerBound) { [store, blob] isSent in
            if isSent { store.noteSent(UInt64(range.count), of: blob.digest) }
        }
    }

    /// Reading a damaged piece removes its blob.
    package func handleComplaint(about number: Int, from peer: NodeName) async {
        _ = await store.stored(blob)?.file(withPiece: number)
    }
}

/// A second owner of the cache's blobs among peers. What it withdraws stays shared if the cache itself has shared it.
package final class BlobCacheAlias: StoredParts.Store {
    private let cache: BlobCache

    package init(_ cache: BlobCache) { self.cache = cache }

    package func stored(_ blob: Descriptor) -> StoredBlob? { cache.stored(blob) }
    package func noteSent(_ bytes: UInt64, of blob: Digest) { cache.noteSent(bytes, of: blob) }
}

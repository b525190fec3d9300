import ChunkCore
import Cluster
import Integrity
import OCISpec

/// Serves peers the blobs that are stored whole, in the mirror's cache or by containerd.
package struct StoredParts: PartProvider {
    /// The blobs as they are at this moment. Thread-safe; must not block.
    package protocol Store: AnyObject, Sendable {
        func stored(_ blob: Descriptor) -> StoredBlob?
        /// Notes that a peer has received these bytes.
        func noteSent(_ bytes: UInt64, of blob: Digest)
    }

    /// A piece of a blob, or with nil all of it.
    private typealias Content = (blob: Descriptor, piece: Int?)

    package let parts: PartSet
    private let store: any Store
    /// The blobs that may be served under this name. A manifest can list others.
    private let allowed: [Descriptor]
    private let isWholeSet: Bool
    private let content: @Sendable (Int) -> Content

    /// The pieces of a blob, under one of its keys. Nil if it is too large to share.
    package init?(_ blob: Descriptor, key: LayerKey, in store: any Store) {
        guard blob.size <= LayerPieces.maxBlobSize else { return nil }
        parts = PartSet(blob, key: key)
        self.store = store
        allowed = [blob]
        isWholeSet = true
        content = { (blob, $0) }
    }

    /// An image's whole blobs, as releases up to 0.4.0 request them.
    package init(blobs: [Descriptor], of image: Digest, key: ManifestKey?, allowed: [Descriptor], in store: any Store) {
        parts = PartSet(image, blobs, key: key)
        self.store = store
        self.allowed = allowed
        isWholeSet = blobs.allSatisfy(allowed.contains)
        content = { (blobs[$0], nil) }
    }

    /// The pieces of an image's layers, as releases up to 0.4.0 request them if they have no key.
    package init?(layers: [Descriptor], of image: Digest, key: ManifestKey?, allowed: [Descriptor], in store: any Store)
    {
        guard let pieces = LayerPieces(layers) else { return nil }
        parts = PartSet(image, pieces, key: key)
        self.store = store
        self.allowed = allowed.filter(layers.contains)
        isWholeSet = pieces.layers.allSatisfy(allowed.contains)
        content = { (pieces.all[$0].layer, pieces.all[$0].number) }
    }

    package var owner: AnyObject { store }

    package var residency: PartResidency {
        let here: [Descriptor] = allowed.filter { store.stored($0) != nil }
        if here.isEmpty { return PartResidency(.gone) }
        if isWholeSet, here.count == allowed.count { return PartResidency(.stored) }
        var residency = PartResidency(.queued, count: parts.count)
        for number in 0..<parts.count { residency.note(number, isHere: here.contains(content(number).blob)) }
        return residency
    }

    package func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        let (blob, piece): Content = content(number)
        guard allowed.contains(blob), let stored = store.stored(blob) else { return .absent }
        // A peer that gives no time expects the piece at once, and most blobs are verified in a moment.
        guard let isIntact = await stored.verify(within: max(wait, .seconds(2))) else { return .coming }
        // The receiver of a whole blob verifies it before anything uses it.
        guard isIntact, let file = await stored.file(withPiece: piece ?? 0) else { return .absent }
        let range: Range<UInt64> = piece.map { LayerPieces.range(of: $0, in: blob.size) } ?? 0..<blob.size
        return .here(file, from: range.lowerBound) { [store] isSent in
            if isSent { store.noteSent(UInt64(range.count), of: blob.digest) }
        }
    }

    /// Reading a damaged piece removes its blob.
    package func handleComplaint(about number: Int, from peer: NodeName) async {
        let (blob, piece): Content = content(number)
        for piece in piece.map({ $0..<$0 + 1 }) ?? 0..<LayerPieces.count(in: blob.size) {
            if await store.stored(blob)?.file(withPiece: piece) == nil { return }
        }
    }
}

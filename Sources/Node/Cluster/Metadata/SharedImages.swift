import ChunkCore
import Fetching
import PeerNetwork

/// The images that are shared, by manifest, by the ids of their blobs and by their parts. A value.
struct SharedImages {
    private(set) var all: [Digest: SharedImage] = [:]
    private var byBlob: SetTable<WireID, Digest> = SetTable()
    private var byPart: SetTable<Digest, Digest> = SetTable()
    private var byLayer: SetTable<LayerKey, Digest> = SetTable()

    /// The number of items in all tables.
    var footprint: Int { all.count + byBlob.count + byPart.count + byLayer.count }

    /// Adds, replaces or removes an image. Returns the ids and the layers that no image has any more.
    mutating func set(_ new: SharedImage?, for manifest: Digest) -> (ids: [WireID], layers: [LayerKey]) {
        let old: SharedImage? = all[manifest]
        all[manifest] = new
        for (image, isMember) in [(old, false), (new, true)] {
            for id in image?.ids ?? [] { byBlob.set(manifest, at: id, isMember: isMember) }
            for case let part? in image?.digests ?? [] { byPart.set(manifest, at: part, isMember: isMember) }
            for layer in image?.layers ?? [] { byLayer.set(manifest, at: layer.key, isMember: isMember) }
        }
        return (
            old?.ids.filter { byBlob[$0].isEmpty } ?? [], old?.layers.map(\.key).filter { byLayer[$0].isEmpty } ?? []
        )
    }

    mutating func offer(_ part: Digest, of manifest: Digest, open: @escaping SharedImage.Opener) {
        all[manifest]?.parts[part] = open
    }

    func manifests(withBlob id: WireID) -> Set<Digest> { byBlob[id] }

    /// The images that may have the part of a request.
    func candidates(for request: PartRequest) -> Set<Digest> {
        let images: Set<Digest> = byBlob[request.blob]
        // Any number of public images may have the first blob, but a public part is named by its digest.
        guard let any: Digest = images.first, all[any]?.key == nil else { return images }
        return Digest(rawBytes: request.part.rawBytes).map { byPart[$0] } ?? []
    }
}

import ChunkCore
import Fetching

/// The images that are shared, by manifest, by the ids of their blobs and by their layers. A value.
struct SharedImages {
    private(set) var all: [Digest: SharedImage] = [:]
    private var byBlob: SetTable<WireID, Digest> = SetTable()
    private var byLayer: SetTable<LayerKey, Digest> = SetTable()

    /// The number of items in all tables.
    var footprint: Int { all.count + byBlob.count + byLayer.count }

    /// Adds, replaces or removes an image. Returns the ids and the layers that no image has any more.
    mutating func set(_ new: SharedImage?, for manifest: Digest) -> (ids: [WireID], layers: [LayerKey]) {
        let old: SharedImage? = all[manifest]
        all[manifest] = new
        for (image, isMember) in [(old, false), (new, true)] {
            for id in image?.ids ?? [] { byBlob.set(manifest, at: id, isMember: isMember) }
            for layer in image?.layers ?? [] { byLayer.set(manifest, at: layer.key, isMember: isMember) }
        }
        return (
            old?.ids.filter { byBlob[$0].isEmpty } ?? [], old?.layers.map(\.key).filter { byLayer[$0].isEmpty } ?? []
        )
    }

    mutating func offer(_ part: Digest, of manifest: Digest, open: @escaping SharedImage.Opener) {
        all[manifest]?.offered[part] = open
    }

    func manifests(withBlob id: WireID) -> Set<Digest> { byBlob[id] }
}

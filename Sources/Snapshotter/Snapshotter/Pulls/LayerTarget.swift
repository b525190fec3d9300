internal import ChunkCore

/// The layer of an image that the labels of a snapshot name (containerd, pkg/snapshotters/annotations).
package struct LayerTarget: Equatable, Sendable {
    /// The name under which the layer is committed.
    let name: String
    let reference: String
    let manifest: Digest
    let layer: Digest?

    /// The chain ID of the layer, which containerd names layers by.
    var chain: Digest? { Digest(name) }

    /// Nil unless the labels of containerd's image service are there.
    init?(_ labels: [String: String]) {
        guard let name = labels["containerd.io/snapshot.ref"], (1...SnapshotService.maxName).contains(name.utf8.count),
            let reference = labels["containerd.io/snapshot/cri.image-ref"],
            let manifest = labels["containerd.io/snapshot/cri.manifest-digest"].flatMap({ Digest($0) })
        else { return nil }
        self.name = name
        self.reference = reference
        self.manifest = manifest
        layer = labels["containerd.io/snapshot/cri.layer-digest"].flatMap { Digest($0) }
    }
}

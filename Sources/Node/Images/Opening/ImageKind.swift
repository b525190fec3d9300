import Access
import Fetching
import ImageState
import LinuxSystem

/// The steps of opening one image that depend on its kind, in the order in which `ImageOpener` takes them.
protocol ImageKind: Sendable {
    /// Downloads what it takes to know the image's blobs, and returns the manifest with them.
    func pull(progress: @escaping PullProgress) async throws -> ResolvedManifest
    /// The sealed files that describe the image to the gate.
    func documents() async throws -> [File]
    /// How to fetch each blob, in the order of the devices. `isNew` is true if the gate does not have the image yet.
    func blobs(isNew: Bool) async throws -> [BlobParts]
    /// Offers peers the parts that are read from the gate, which must have the image.
    func offerToPeers()
    /// Tells the fetch engine where read-ahead has to stop.
    func guideReadAhead()
}

/// Chooses the `ImageKind` for a manifest.
struct ImageKinds: Sendable {
    let dependencies: ImageDependencies
    let puller: ImagePuller
    let models: ModelPuller
    /// Nil if no stored chunk index may be used for a new native image.
    var access: LayerAccess?

    func of(_ manifest: ResolvedManifest) -> any ImageKind {
        switch manifest.content {
        case .chunkd(let image):
            NativeImageKind(manifest: manifest, image: image, dependencies: dependencies, access: access)
        case .oci(_, let config):
            OCIImageKind(
                manifest: manifest, config: config, dependencies: dependencies, puller: puller, models: models)
        }
    }
}

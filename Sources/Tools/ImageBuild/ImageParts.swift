import Integrity
import OCISpec
import RegistryClient

/// The documents of an image: canonical JSON of config and manifest.
struct ImageParts: Sendable {
    let config: [UInt8]
    let manifest: [UInt8]
    /// The image's entry for an index or a layout.
    let descriptor: Descriptor

    /// The annotation of every chunkd manifest: the version of docs/internals/formats/image.md it follows.
    static let versionAnnotation = "dev.chunkd.image.version"
    static let version = "1"

    init(_ tree: PackedTree, config source: ImageConfig) throws {
        config = try source.encoded(
            diffIDs: [tree.bootstrapDigest] + tree.blobs.flatMap { [$0.rawDigest, $0.description.index.digest] })
        let bootstrap = Descriptor(
            mediaType: MediaTypes.bootstrap, digest: tree.bootstrapDigest, size: UInt64(tree.bootstrap.count))
        let document = Manifest(
            config: Descriptor(
                mediaType: MediaTypes.ociConfig, digest: SHA256.hash(config), size: UInt64(config.count)),
            layers: ChunkdImage.layers(bootstrap: bootstrap, blobs: tree.blobs.map(\.description)),
            annotations: [Self.versionAnnotation: Self.version])
        manifest = try OCIJSON.encode(document)
        descriptor = Descriptor(
            mediaType: document.mediaType, digest: SHA256.hash(manifest), size: UInt64(manifest.count))
        // Every reader checks this too. A failure here is a defect of the builder.
        _ = try ImageBuildError.wrapping(.invalidImage, "the manifest is inconsistent") {
            try ChunkdImage(manifest: document, bytes: manifest)
        }
    }
}

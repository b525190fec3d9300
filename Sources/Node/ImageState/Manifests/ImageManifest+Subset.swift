import ChunkCore
import Foundation
import Integrity
import OCISpec
import RegistryClient

// chunkgate keeps only whole images, so a holder keeps some of an image's layers as an image of their own:
// docs/internals/formats/cluster.md, "Subsets".
extension ImageManifest {
    private static let manifestKey: String = "dev.chunkd.subset.manifest"
    private static let configKey: String = "dev.chunkd.subset.config"

    /// The documents of the image of which this is a subset; nil for other images.
    package var whole: (manifest: [UInt8], config: [UInt8])? {
        guard let manifest = document.annotations[Self.manifestKey].flatMap({ Data(base64Encoded: $0) }),
            let config = document.annotations[Self.configKey].flatMap({ Data(base64Encoded: $0) })
        else { return nil }
        return (Array(manifest), Array(config))
    }

    /// The documents of an image that has only these layers. They are the same on every node.
    package func subset(_ diffIDs: Set<Digest>) throws -> (manifest: [UInt8], config: [UInt8]) {
        let layers: [OCIImage.Layer] = allLayers.filter { diffIDs.contains($0.diffID) }
        let rootfs: [UInt8] = try OCIJSON.encode(["rootfs": ["diff_ids": layers.map(\.diffID)]])
        let manifest = Manifest(
            config: Descriptor(
                mediaType: MediaTypes.ociConfig, digest: SHA256.hash(rootfs), size: UInt64(rootfs.count)),
            layers: layers.map(\.descriptor),
            annotations: [
                Self.manifestKey: Data(bytes).base64EncodedString(),
                Self.configKey: Data(config).base64EncodedString(),
            ])
        return (try OCIJSON.encode(manifest), rootfs)
    }
}

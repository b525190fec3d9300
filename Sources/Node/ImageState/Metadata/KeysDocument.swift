import ChunkCore
import Cluster
import OCISpec

/// The keys of an image's layers in one repository, as they are stored and sent to peers that have the manifest.
package struct KeysDocument: Codable, Sendable {
    package struct Entry: Codable, Sendable {
        /// `LayerPair.id`.
        package let layer: Digest
        package let secret: Digest

        package init(layer: Digest, secret: Digest) { (self.layer, self.secret) = (layer, secret) }
    }

    /// An entry has 170 bytes.
    package static let maxBytes: Int = OCILimits.maxLayers * 256

    /// SHA-256 of the repository's name.
    package let repository: Digest
    package var keys: [Entry]

    package init(repository: Digest, keys: [Entry] = []) { (self.repository, self.keys) = (repository, keys) }

    package func key(of layer: OCIImage.Layer) -> LayerKey? {
        let id: Digest = layer.pair.id
        return keys.first { $0.layer == id }.map { LayerKey(secret: $0.secret) }
    }
}

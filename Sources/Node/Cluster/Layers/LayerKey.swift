import Catalogue
import ChunkCore
import Integrity
import OCISpec

/// The right to one tar layer of one registry, whichever image lists it: docs/internals/formats/peer-protocol.md,
/// "Layers among peers". A value.
///
/// Digests are no secret, and any registry can list them. So the key is derived from bytes that a repository serves, and
/// from its host.
package struct LayerKey: Hashable, Sendable {
    private static let sampleSize: UInt64 = 4096

    package let secret: Digest

    package init(secret: Digest) { self.secret = secret }

    /// - Parameter sample: the bytes in `sampleRange`. Wrong ones give a key that matches nobody else's.
    package init(host: String, _ layer: OCIImage.Layer, sample: [UInt8]) {
        let names: [UInt8] = layer.descriptor.digest.rawBytes + layer.diffID.rawBytes
        secret = SHA256.hash(Array("chunkd layer key 1\0\(host)\0".utf8) + names + sample)
    }

    /// Derives keys that count only for one manifest from one registry.
    package struct ManifestSecret: Sendable {
        private let secret: Digest

        package init(host: String, manifest: [UInt8]) {
            secret = SHA256.hash(Array("chunkd manifest secret 1\0\(host)\0".utf8) + manifest)
        }

        package func key(of blob: Digest, sample: [UInt8]) -> LayerKey { key(of: SHA256.hash(blob.rawBytes + sample)) }

        /// For a public image only, since it takes nothing but the manifest.
        package func key(of blob: Digest) -> LayerKey {
            LayerKey(secret: SHA256.hash(Array("chunkd blob key 1\0".utf8) + secret.rawBytes + blob.rawBytes))
        }
    }

    /// The end of the compressed layer, which depends on all that precedes it.
    package static func sampleRange(ofSize size: UInt64) -> Range<UInt64> { size - min(size, sampleSize)..<size }

    /// A native blob ends with its seek table or with padding, so it is sampled in the middle.
    package static func sampleRange(of blob: Descriptor) -> Range<UInt64> {
        guard [MediaTypes.blobRaw, MediaTypes.blobZstd].contains(blob.mediaType) else {
            return sampleRange(ofSize: blob.size)
        }
        return sampleRange(ofSize: min(blob.size, max(sampleSize, blob.size / 2)))
    }

    /// Takes the place of a manifest's digest in ids.
    package var name: Digest { SHA256.hash(Array("chunkd layer name 1\0".utf8) + secret.rawBytes) }

    /// Takes the place of a manifest's key.
    package var key: ManifestKey { ManifestKey(manifest: secret.rawBytes) }

    package func id(of blob: BlobKey) -> WireID { .blob(blob.blob, index: blob.index, key: key) }
}

/// A layer that this node has, and may give to peers that have its key.
package struct HeldLayer: Hashable, Sendable {
    let key: LayerKey
    /// Nil for a layer without file data.
    let blob: BlobKey?

    package init(_ key: LayerKey, blob: BlobKey?) { (self.key, self.blob) = (key, blob) }

    var id: WireID? { blob.map(key.id) }
}

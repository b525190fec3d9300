import ChunkCore
import Integrity
import OCISpec

/// A manifest's claim that a blob of its repository has a certain content. Neither digest alone identifies it, since
/// any manifest can combine any two.
package struct LayerPair: Hashable, Sendable {
    /// The digest in the manifest.
    package let stored: Digest
    /// The diff ID of a tar layer, or the chunk index of a native blob.
    package let content: Digest

    package init(stored: Digest, content: Digest) {
        self.stored = stored
        self.content = content
    }

    /// The name of what is stored about the pair.
    package var id: Digest { SHA256.hash(Array("chunkd layer pair 1\0".utf8) + stored.rawBytes + content.rawBytes) }
}

extension OCIImage.Layer {
    package var pair: LayerPair { LayerPair(stored: descriptor.digest, content: diffID) }
}

extension ChunkdImage.Blob {
    package var pair: LayerPair { LayerPair(stored: descriptor.digest, content: index.digest) }
}

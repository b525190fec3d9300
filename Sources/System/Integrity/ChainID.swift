import ChunkCore

/// The names of layers together with all layers below them (OCI image-spec `config.md`, "Layer ChainID"). Equal names
/// mean equal files, whatever image the layers belong to.
package enum ChainID {
    /// The chain ID of each layer, from the digests of the layers' archives, lowest first.
    package static func all(of diffIDs: [Digest]) -> [Digest] {
        var chains: [Digest] = []
        for diffID in diffIDs {
            chains.append(chains.last.map { of(diffID, above: $0) } ?? diffID)
        }
        return chains
    }

    /// The number of a native image's layers above `chains`, lowest first; nil unless they are its first layers.
    ///
    /// The last chain ID thus commits to the bootstrap and to every chunk index, which define all of the image's bytes.
    /// The diff ID of a blob is not checked: a node cannot verify it before the blob is complete, and it adds nothing to
    /// the index above it.
    package static func layersAbove(_ chains: [Digest], in image: ManifestDigests) -> Int? {
        let left: Int = 1 + 2 * image.blobs.count - chains.count
        guard left >= 0, chains.first == image.bootstrap else { return nil }
        for (position, blob) in zip(stride(from: 2, to: chains.count, by: 2), image.blobs) {
            guard chains[position] == of(blob.index, above: chains[position - 1]) else { return nil }
        }
        return left
    }

    private static func of(_ layer: Digest, above parent: Digest) -> Digest {
        SHA256.hash(Array("\(parent) \(layer)".utf8))
    }
}

import ChunkModel

/// An image that other tools built: its layers are archives (OCI image-spec `layer.md`). Value type.
package struct OrdinaryImage: Hashable, Sendable {
    package struct Layer: Hashable, Sendable {
        /// The layer as the registry has it.
        package let descriptor: Descriptor
        package let compression: MediaTypes.LayerCompression
        /// SHA-256 of the uncompressed archive: the layer's diff ID.
        package let archive: Digest

        package init(descriptor: Descriptor, compression: MediaTypes.LayerCompression, archive: Digest) {
            (self.descriptor, self.compression, self.archive) = (descriptor, compression, archive)
        }
    }

    package let config: Descriptor
    /// From the first layer to the last.
    package let layers: [Layer]

    /// Checks a manifest, and its config as it was read. `invalidDocument` says why the image cannot be mounted.
    package init(manifest: Manifest, config bytes: [UInt8]) throws(OCISpecError) {
        let archives: [Digest]
        do throws(ImageDocument.Invalid) { archives = try ImageDocument.diffIDs(ofConfig: bytes) } catch {
            throw OCISpecError(.invalidDocument, "\(error)")
        }
        // With one diff ID for each entry, an entry of an unknown type is meant as a layer, and is refused below.
        let descriptors: [Descriptor] =
            archives.count == manifest.layers.count ? manifest.layers : manifest.fileSystemLayers
        guard archives.count == descriptors.count else {
            throw OCISpecError(
                .invalidDocument, "the config names \(archives.count) layers, the manifest \(descriptors.count)")
        }
        var layers: [Layer] = []
        for (descriptor, archive) in zip(descriptors, archives) {
            guard let compression = MediaTypes.layerCompression(descriptor.mediaType) else {
                throw OCISpecError(
                    .invalidDocument,
                    "a layer of type \(OCISpecError.quote(descriptor.mediaType)) is not an archive that chunkd can read"
                )
            }
            layers.append(Layer(descriptor: descriptor, compression: compression, archive: archive))
        }
        config = manifest.config
        self.layers = layers
    }
}

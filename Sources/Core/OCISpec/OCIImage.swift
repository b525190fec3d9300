import ChunkCore

/// An image that other tools built: its layers are archives (OCI image-spec `layer.md`), or a model's files. Value
/// type.
package struct OCIImage: Equatable, Sendable {
    package struct Layer: Hashable, Sendable {
        /// The layer as the registry has it.
        package let descriptor: Descriptor
        package let compression: MediaTypes.LayerCompression
        /// SHA-256 of the uncompressed archive: the layer's diff ID. For a file, its layer ID.
        package let diffID: Digest
        /// Whether the layer is the content of one file, not an archive.
        package let isFile: Bool
        /// The content of a file that the manifest itself holds.
        package let inline: [UInt8]?

        package init(
            descriptor: Descriptor, compression: MediaTypes.LayerCompression, diffID: Digest, isFile: Bool = false,
            inline: [UInt8]? = nil
        ) {
            (self.descriptor, self.compression, self.diffID) = (descriptor, compression, diffID)
            (self.isFile, self.inline) = (isFile, inline)
        }

        package var file: FileContent? { isFile ? FileContent(digest: descriptor.digest, size: descriptor.size) : nil }
    }

    package let config: Descriptor
    /// From the first layer to the last.
    package let layers: [Layer]
    /// Nil for a container image.
    package let files: FileList?

    /// A model: its tar layers, then one layer for each distinct file that is not empty.
    package init(_ list: FileList, manifest: Manifest, layerID: (FileContent) -> Digest) {
        let published: [Digest: Descriptor] = Dictionary(manifest.layers.map { ($0.digest, $0) }) { first, _ in first }
        func descriptor(_ digest: Digest, _ size: UInt64) -> Descriptor {
            Descriptor(
                mediaType: published[digest]?.mediaType ?? FileList.fileMediaType, digest: digest, size: size,
                annotations: published[digest]?.annotations ?? [:])
        }
        var inline: [FileContent: [UInt8]] = [:]
        for file in list.files where file.data != nil { inline[file.content] = file.data }
        let archives: [Layer] = list.archives.map { archive in
            let compression: MediaTypes.LayerCompression =
                switch archive.compression {
                case .none: .none
                case .gzip: .gzip
                case .zstd: .zstd
                }
            return Layer(
                descriptor: descriptor(archive.digest, archive.size), compression: compression, diffID: archive.diffID)
        }
        let contents: [Layer] = list.contents.map {
            Layer(
                descriptor: descriptor($0.digest, $0.size), compression: .none, diffID: layerID($0), isFile: true,
                inline: inline[$0])
        }
        (config, layers, files) = (manifest.config, archives + contents, list)
    }

    /// Checks a container image's manifest and config. `invalidDocument` says why the image cannot be mounted.
    package init(manifest: Manifest, config bytes: [UInt8]) throws(OCISpecError) {
        let diffIDs: [Digest]
        do throws(ImageDocument.Invalid) { diffIDs = try ImageDocument.diffIDs(ofConfig: bytes) } catch {
            throw OCISpecError(.invalidDocument, "\(error)")
        }
        // With one diff ID for each entry, an entry of an unknown type is meant as a layer, and is refused below.
        let descriptors: [Descriptor] =
            diffIDs.count == manifest.layers.count ? manifest.layers : manifest.fileSystemLayers
        guard diffIDs.count == descriptors.count else {
            throw OCISpecError(
                .invalidDocument, "the config names \(diffIDs.count) layers, the manifest \(descriptors.count)")
        }
        var layers: [Layer] = []
        for (descriptor, diffID) in zip(descriptors, diffIDs) {
            guard let compression = MediaTypes.layerCompression(descriptor.mediaType) else {
                throw OCISpecError(
                    .invalidDocument,
                    "a layer of type \(OCISpecError.quote(descriptor.mediaType)) is not an archive that chunkd can read"
                )
            }
            layers.append(Layer(descriptor: descriptor, compression: compression, diffID: diffID))
        }
        config = manifest.config
        self.layers = layers
        files = nil
    }
}

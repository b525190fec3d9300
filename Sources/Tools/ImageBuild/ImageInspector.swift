import ChunkCore
import ImageFormat
import OCISpec
import RegistryClient

/// Reads the description of an image and checks that its parts agree: manifest, config, bootstrap, chunk indexes and
/// seek tables. Of the blobs, only the seek tables are read. Of an OCI image, only manifest and config are read.
/// Safe from any thread.
package struct ImageInspector: Sendable {
    private let registry: RegistryClient?

    /// `registry` is needed for images in a registry.
    package init(registry: RegistryClient? = nil) { self.registry = registry }

    /// Inspects an image; throws `ImageBuildError`.
    package func inspect(_ location: ImageDestination, platform: Platform? = nil) async throws -> ImageInspection {
        let reader: any ImageReader = try location.reader(registry)
        do {
            return try await inspect(reader, location.description, platform ?? .current)
        } catch { throw asImageBuildError(error) }
    }

    private func inspect(
        _ reader: any ImageReader, _ name: String, _ platform: Platform
    ) async throws -> ImageInspection {
        let (descriptor, manifest, bytes) = try await reader.manifest(platform)
        if let model = try await reader.model(manifest, bytes: bytes, named: name), let list = model.files {
            // A model's config has no container settings.
            var result: ImageInspection = Self.summary(
                of: model, try ImageConfig(FileList.canonicalConfig), descriptor.digest, name)
            result.model = ImageInspection.Model(
                format: manifest.hubCommit == nil ? list.format.rawValue : "hub", commit: manifest.hubCommit,
                publishedDigest: manifest.selectedFrom,
                files: list.files.map { .init(path: $0.path, digest: $0.digest, bytes: $0.size) })
            return result
        }
        if manifest.artifactType == nil, MediaTypes.layerCompression(manifest.layers.first?.mediaType ?? "") != nil {
            return try await oci(manifest, descriptor.digest, reader, name)
        }
        let image: ChunkdImage = try ImageBuildError.wrapping(.badSource, name) {
            try ChunkdImage(manifest: manifest, bytes: bytes)
        }
        let config = try ImageConfig(try await reader.content(image.config, limit: OCILimits.maxConfigSize))
        var blobs: [ImageInspection.Blob] = []
        for blob in image.blobs { blobs.append(try await summary(of: blob, reader, name)) }
        let bootstrap = try await reader.content(image.bootstrap, limit: Limits.maxBootstrapSize)
        let tree = try await onThread("inspect", Cancellation()) {
            try Self.tree(bootstrap, devices: image.blobs.map(\.rawSize), name)
        }
        return ImageInspection(
            reference: name, manifestDigest: descriptor.digest,
            version: manifest.annotations[ImageParts.versionAnnotation],
            config: Self.summary(of: config, image.config.digest),
            layers: manifest.layers.map { .init(mediaType: $0.mediaType, digest: $0.digest, size: $0.size) },
            blobs: blobs, tree: tree)
    }

    private func oci(
        _ manifest: Manifest, _ digest: Digest, _ reader: any ImageReader, _ name: String
    ) async throws -> ImageInspection {
        let bytes = try await reader.content(manifest.config, limit: OCILimits.maxConfigSize)
        let image: OCIImage = try ImageBuildError.wrapping(.badSource, name) {
            try OCIImage(manifest: manifest, config: bytes)
        }
        return Self.summary(of: image, try ImageConfig(bytes), digest, name)
    }

    private static func summary(
        of image: OCIImage, _ config: ImageConfig, _ digest: Digest, _ name: String
    ) -> ImageInspection {
        ImageInspection(
            reference: name, manifestDigest: digest, version: nil, isOCI: true,
            config: Self.summary(of: config, image.config.digest),
            layers: image.layers.map {
                .init(
                    mediaType: $0.descriptor.mediaType, digest: $0.descriptor.digest, size: $0.descriptor.size,
                    archiveDigest: $0.diffID)
            }, blobs: [], tree: nil)
    }

    private func summary(
        of blob: ChunkdImage.Blob, _ reader: any ImageReader, _ name: String
    ) async throws -> ImageInspection.Blob {
        let index: ChunkIndex
        let bytes = try await reader.content(blob.index, limit: Limits.maxChunkIndexSize)
        do {
            index = try ChunkIndex(caibx: bytes)
            guard index.rawSize == blob.rawSize else {
                throw ImageBuildError(
                    .invalidImage, "the chunk index ends at \(index.rawSize), the blob's raw size is \(blob.rawSize)")
            }
            if blob.compression == .zstd {
                let size = blob.descriptor.size
                let table = UInt64(SeekTable.encodedSize(frames: index.count))
                guard table <= size else { throw SeekTable.Invalid.wrongBlobSize(expected: table, found: size) }
                let tail = try await reader.part(blob.descriptor, size - table..<size)
                try SeekTable(decoding: tail).check(against: index, blobSize: size)
            }
        } catch { throw ImageBuildError(.invalidImage, "\(name), blob \(blob.descriptor.digest)", cause: error) }
        let sizes = (0..<index.count).map { index[$0].size }
        let bounds = (0...Limits.maxChunkSize.trailingZeroBitCount - 16).map { 65536 << $0 }
        let classes = bounds.map { bound in
            ImageInspection.SizeClass(
                upTo: bound, chunks: sizes.filter { $0 <= bound && $0 > (bound == 65536 ? 0 : bound / 2) }.count)
        }
        return ImageInspection.Blob(
            digest: blob.descriptor.digest, compression: blob.compression.rawValue, rawSize: blob.rawSize,
            storedSize: blob.descriptor.size, chunks: index.count,
            distinctChunks: Set((0..<index.count).map { index[$0].digest }).count, smallestChunk: sizes.min() ?? 0,
            meanChunk: sizes.isEmpty ? 0 : Int(index.rawSize) / sizes.count, largestChunk: sizes.max() ?? 0,
            histogram: classes.filter { $0.chunks > 0 })
    }

    private static func tree(
        _ bootstrap: [UInt8], devices: [UInt64], _ name: String
    ) throws -> ImageInspection.Tree {
        do {
            let found = try bootstrap.withUnsafeBytes { try BootstrapValidator.validate($0, devices: devices) }
            let uuid = try bootstrap.withUnsafeBytes { try Superblock(image: $0).uuid }
            return ImageInspection.Tree(
                files: found.regularFiles, directories: found.directories, symlinks: found.symlinks,
                specialFiles: found.specialFiles, fileBytes: found.fileBytes, uuid: text(uuid: uuid))
        } catch let error as ErofsError {
            throw ImageBuildError(.invalidImage, "\(name): the bootstrap", cause: error)
        }
    }

    private static func text(uuid: [UInt8]) -> String {
        var out = ""
        for (index, byte) in uuid.enumerated() {
            if [4, 6, 8, 10].contains(index) { out += "-" }
            out += Hex.text([byte])
        }
        return out
    }

    private static func summary(of config: ImageConfig, _ digest: Digest) -> ImageInspection.Config {
        var labels: [String: String]?
        if case .object(let found) = config.runtime?["Labels"] { labels = found.compactMapValues(\.string) }
        return ImageInspection.Config(
            digest: digest, platform: config.platform?.description, created: config.created,
            user: config.runtime?["User"]?.string, workingDirectory: config.runtime?["WorkingDir"]?.string,
            entrypoint: config.runtime?["Entrypoint"]?.strings, command: config.runtime?["Cmd"]?.strings,
            environment: config.runtime?["Env"]?.strings, labels: labels)
    }
}

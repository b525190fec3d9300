import Glibc
import Integrity
import OCISpec
import RegistryClient

/// Builds chunkd images (docs/internals/formats/image.md).
///
/// The same tree gives the same digests, on any machine with the same version of libzstd, unless it reuses an earlier
/// image. Temporary files are removed when a build ends in any way. Safe from any thread.
package struct ImageBuilder: Sendable {
    private let options: BuildOptions
    private let registry: RegistryClient?

    /// `registry` is needed for sources and destinations in a registry.
    package init(options: BuildOptions, registry: RegistryClient? = nil) {
        self.options = options
        self.registry = registry
    }

    /// Builds and stores an image, or an index of several; throws `ImageBuildError`. Several threads call `progress`,
    /// in order within each phase of an image.
    package func build(
        source: ImageSource, destination: ImageDestination,
        progress: @escaping @Sendable (BuildProgress) -> Void = { _ in }
    ) async throws -> BuildResult {
        let cancellation = Cancellation()
        do {
            try options.config.check()
            let sink = try ImageSink(destination, registry)
            let (orders, isIndex) = try await orders(of: source)
            var trees: [StoredTree] = []
            for order in orders {
                let directory = try BuildDirectory(in: options.temporaryDirectory)
                let result: Result<StoredTree, any Error>
                do {
                    let tree = try await build(order, source, sink, isNamed: !isIndex, in: directory, cancellation) {
                        var step = $0
                        if orders.count > 1 { step.platform = order.platforms.first }
                        progress(step)
                    }
                    result = .success(tree)
                } catch { result = .failure(error) }
                // This step cannot be cancelled, so that temporary files are always removed.
                try? await onThread("build-clean", Cancellation()) { directory.remove() }
                trees.append(try result.get())
            }
            let images = trees.flatMap(\.images)
            var digest = images[0].digest
            if isIndex {
                let bytes = try OCIJSON.encode(ImageIndex(manifests: images))
                digest = SHA256.hash(bytes)
                try await sink.store(
                    bytes, Descriptor(mediaType: MediaTypes.ociIndex, digest: digest, size: UInt64(bytes.count)),
                    isNamed: true)
            }
            return BuildResult(destination: destination, digest: digest, trees)
        } catch { throw asImageBuildError(error) }
    }

    /// A tree to build.
    private struct Order {
        /// Nil for a directory.
        let reader: (any ImageReader)?
        /// Platforms of its images: several only for a directory, none when only the source's config names the
        /// platform.
        let platforms: [Platform]
        /// The platform that the source's config must name.
        var expected: Platform?
    }

    /// The images to build of a source, and whether the result is an index.
    private func orders(of source: ImageSource) async throws -> (orders: [Order], isIndex: Bool) {
        let wanted = options.platforms
        let reader: any ImageReader
        switch source {
        case .directory:
            return ([Order(reader: nil, platforms: wanted.isEmpty ? [.current] : wanted)], wanted.count > 1)
        case .layout(let path, let tag): reader = LayoutReader(path: path, tag: tag)
        case .registry(let reference): reader = RegistryReader(client: try required(registry), reference: reference)
        }
        guard let index = try await reader.index() else {
            guard wanted.count <= 1 else {
                throw ImageBuildError(.badSource, "\(source) is a single-platform image: specify its platform, or none")
            }
            return ([Order(reader: reader, platforms: wanted, expected: wanted.first)], false)
        }
        var entries: [Descriptor] = []
        for platforms in wanted.isEmpty ? [nil] : wanted.map({ Optional($0.compatible) }) {
            entries += try await reader.images(in: index, for: platforms, of: source.description)
        }
        let orders = entries.map { Order(reader: reader.reader(of: $0), platforms: $0.platform.map { [$0] } ?? []) }
        return (orders, wanted.count != 1)
    }

    /// Builds and stores a tree with its images. If `isNamed`, the destination's tag then names the image.
    private func build(
        _ order: Order, _ source: ImageSource, _ sink: ImageSink, isNamed: Bool, in directory: BuildDirectory,
        _ cancellation: Cancellation, _ progress: @escaping @Sendable (BuildProgress) -> Void
    ) async throws -> StoredTree {
        var earlier: [PackedBlob] = []
        if let tag = options.reusedTag {
            earlier = try await sink.blobs(of: tag, for: order.platforms.first ?? .current)
        }
        // Blobs that are stored in another way are not kept.
        earlier.removeAll { $0.description.compression != options.format.compression }
        let packer = BlobPacker(options: options)
        let tree: PackedTree
        var configs = order.platforms.map { ImageConfig(platform: $0) }
        if let reader = order.reader {
            let image = try await SourceImage(reader, source, expecting: order.expected)
            configs = [image.config]
            tree = try await image.packed(reusing: earlier, packer, in: directory, cancellation, progress)
        } else {
            tree = try await onThread("image-build", cancellation) { [earlier] in
                let source = try DirectoryTree(try directory.checked(source: source.description), cancellation)
                return try PackedTree(
                    source, reusing: earlier, packer, to: directory.appending("blob"), cancellation, progress)
            }
        }
        let parts = try configs.map { config in
            var config = config
            config.apply(options.config)
            return (config.platform, try ImageParts(tree, config: config))
        }
        var sent = try await sink.store(tree.blobs, cancellation, progress)
        sent += try await sink.store(tree.blobs.map(\.indexFile) + [tree.bootstrap] + parts.map(\.1.config))
        var images: [Descriptor] = []
        for (number, (platform, image)) in parts.enumerated() {
            try await sink.store(image.manifest, image.descriptor, isNamed: isNamed)
            var descriptor = image.descriptor
            descriptor.platform = number < order.platforms.count ? order.platforms[number] : platform
            images.append(descriptor)
        }
        return StoredTree(tree: tree, images: images, sent: sent)
    }

}

/// Returns the client, or throws an error that says it is missing.
func required(_ registry: RegistryClient?) throws(ImageBuildError) -> RegistryClient {
    guard let registry else { throw ImageBuildError(.invalidArgument, "no registry client was given") }
    return registry
}

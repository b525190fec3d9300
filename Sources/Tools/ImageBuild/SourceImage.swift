import ChunkCore
import Deflate
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import OCISpec
import Zstandard

/// An OCI image as a source: its config, and its layers in their order.
struct SourceImage: Sendable {
    private struct Layer: Sendable {
        let descriptor: Descriptor
        let compression: MediaTypes.LayerCompression
        let diffID: Digest
    }

    /// Layers that are ready to be read, in their order.
    private struct Fetched {
        var paths: [String] = []
        var failure: ImageBuildError?
    }

    /// Maximum size of one decompressed layer, in bytes.
    private static let maxLayerSize: UInt64 = 1 << 40

    let config: ImageConfig
    private let layers: [Layer]
    private let reader: any ImageReader
    private let name: String

    /// Reads manifest and config.
    init(_ reader: any ImageReader, _ source: ImageSource, expecting platform: Platform?) async throws {
        let (_, manifest, bytes) = try await reader.manifest(platform ?? .current)
        guard !FileList.isModel(manifest: bytes) else {
            throw ImageBuildError(
                .unsupported,
                "\(source) is a model or an artifact, which chunkctl mount reads from its origin without a build. "
                    + "To repack it anyway, build from the directory that chunkctl image extract writes")
        }
        guard !manifest.layers.contains(where: { [MediaTypes.blobRaw, MediaTypes.blobZstd].contains($0.mediaType) })
        else {
            throw ImageBuildError(.unsupported, "\(source) is already a native image: mount it as it is")
        }
        guard MediaTypes.isConfig(manifest.config.mediaType) else {
            throw ImageBuildError(
                .unsupported,
                "\(source): config is \(OCISpecError.quote(manifest.config.mediaType)), expected an image's")
        }
        config = try ImageConfig(try await reader.content(manifest.config, limit: OCILimits.maxConfigSize))
        if let wanted = platform, let found = config.platform, !found.matches(wanted) {
            throw ImageBuildError(.badSource, "\(source) is for \(found), expected \(wanted)")
        }
        let descriptors: [Descriptor] =
            config.diffIDs?.count == manifest.layers.count ? manifest.layers : manifest.fileSystemLayers
        guard let diffIDs = config.diffIDs, diffIDs.count == descriptors.count else {
            throw ImageBuildError(
                .badSource,
                "\(source): config names \(config.diffIDs?.count ?? 0) layers, manifest \(manifest.layers.count)")
        }
        layers = try zip(descriptors, diffIDs).map { layer, diffID in
            guard let compression = MediaTypes.layerCompression(layer.mediaType) else {
                throw ImageBuildError(
                    .unsupported,
                    "\(source): layer of type \(OCISpecError.quote(layer.mediaType)) cannot be applied; it must be a tar layer"
                )
            }
            return Layer(descriptor: layer, compression: compression, diffID: diffID)
        }
        self.reader = reader
        name = source.description
    }

    /// Fetches the layers, and packs each as soon as it is there. An `earlier` blob with the same chunks is kept.
    func packed(
        reusing earlier: [PackedBlob], _ packer: BlobPacker, in directory: BuildDirectory,
        _ cancellation: Cancellation, _ progress: @escaping @Sendable (BuildProgress) -> Void
    ) async throws -> PackedTree {
        let total = layers.reduce(UInt64(0)) { $0 &+ $1.descriptor.size }
        let fetched = Monitor(Fetched())
        return try await withThrowingTaskGroup(of: PackedTree?.self) { group in
            group.addTask {
                do {
                    var done: UInt64 = 0
                    for (number, layer) in layers.enumerated() {
                        let path = try await reader.file(
                            of: layer.descriptor, orNew: directory.appending("layer-\(number)"))
                        done += layer.descriptor.size
                        progress(BuildProgress(.fetch, done, of: total))
                        fetched.update { $0.paths.append(path) }
                    }
                } catch {
                    let failure = asImageBuildError(error)
                    fetched.update { $0.failure = failure }
                    throw failure
                }
                return nil
            }
            group.addTask {
                try await onThread("image-build", cancellation) {
                    var work = Work(image: self, packer: packer, cancellation: cancellation) {
                        progress(BuildProgress(.pack, $0, of: total))
                    }
                    for (number, layer) in layers.enumerated() {
                        let next: Result<String, ImageBuildError>? = fetched.wait { state in
                            if number < state.paths.count { return .success(state.paths[number]) }
                            return state.failure.map { .failure($0) }
                        }
                        guard let path = try next?.get() else { continue }
                        try work.add(layer, path, to: directory.appending("blob-\(number)"), reusing: earlier)
                        // Frees the disk space of a layer that was fetched.
                        unlink(directory.appending("layer-\(number)"))
                    }
                    return try work.packed()
                }
            }
            while let tree = try await group.next() { if let tree { return tree } }
            throw ImageBuildError(.cancelled, "cancelled")
        }
    }

    /// The tree and the devices of the layers so far.
    private struct Work {
        let image: SourceImage
        let packer: BlobPacker
        let cancellation: Cancellation
        /// Gets the number of bytes read, as they are compressed.
        let progress: (UInt64) -> Void
        var done: UInt64 = 0
        var tree = LayerTree()
        var blobs: [PackedBlob] = []
        /// Numbers of the layers' devices. Equal layers have one device.
        var devices: [Digest: Int] = [:]

        mutating func add(_ layer: Layer, _ path: String, to target: String, reusing earlier: [PackedBlob]) throws {
            if let known = devices[layer.diffID] {
                tree.begin(device: UInt16(known))
                return try read(layer, path) { _ in }
            }
            devices[layer.diffID] = blobs.count + 1
            tree.begin(device: UInt16(blobs.count + 1))
            var blob = try packer.pack(to: target) { add in
                try read(layer, path) { try add(Array($0)[...]) }
            }
            // Other chunks are not those of the OCI image, so its name would gain nothing.
            if packer.options.chunking == .standard { blob?.description.layer = layer.diffID }
            if let blob { blobs.append(earlier.first { $0.index == blob.index } ?? blob) }
        }

        /// Reads a layer's archive once: applies its entries, and passes on the chunks of its device.
        private mutating func read(
            _ layer: Layer, _ path: String, chunk: (UnsafeRawBufferPointer) throws -> Void
        ) throws {
            var splitter = LayerSplitter(packer.options.chunking)
            var hasher = SHA256()
            do {
                let (before, progress) = (done, progress)
                try Self.decompress(layer, path, cancellation, { progress(before + $0) }) { bytes in
                    hasher.update(bytes)
                    try splitter.feed(bytes, headers: { _ in }, chunk: chunk)
                    for entry in splitter.takeEntries() { try tree.apply(entry) }
                }
                try splitter.finish(chunk: chunk)
            } catch let error as ImageBuildError { throw error } catch {
                let found = try FileTransfer.digest(of: path, cancellation)
                guard found == layer.descriptor.digest else { throw damaged(layer, layer.descriptor.digest, found) }
                let code: ImageBuildError.Code =
                    (error as? LayerError)?.code == .limitExceeded ? .limitExceeded : .unsupported
                throw ImageBuildError(code, "\(image.name), \(layer.descriptor.digest)", cause: error)
            }
            done += layer.descriptor.size
            let found = hasher.finalize()
            guard found == layer.diffID else { throw damaged(layer, layer.diffID, found) }
        }

        private func damaged(_ layer: Layer, _ expected: Digest, _ found: Digest) -> ImageBuildError {
            ImageBuildError(
                .corruptSource, "\(image.name), layer \(layer.descriptor.digest): expected \(expected), found \(found)")
        }

        /// A layer that is cut off gives an archive with another digest.
        private static func decompress(
            _ layer: Layer, _ path: String, _ cancellation: Cancellation, _ progress: (UInt64) -> Void,
            _ take: (UnsafeRawBufferPointer) throws -> Void
        ) throws {
            var gzip = try GzipReader(limit: maxLayerSize, ignoresTrailingBytes: true)
            var zstd = try StreamDecompressor(limit: maxLayerSize, maxWindowLog: StreamDecompressor.maxLayerWindowLog)
            var done: UInt64 = 0
            var compression = layer.compression
            try FileTransfer.each(try File(path: path, flags: O_RDONLY), cancellation) { piece in
                if done == 0 { compression = compression.corrected(by: piece) }
                switch compression {
                case .none: try take(piece)
                case .gzip: try gzip.feed(piece, take)
                case .zstd: try zstd.feed(piece, take)
                }
                done += UInt64(piece.count)
                progress(done)
            }
        }

        /// The image's tree. Devices without data of any file in it, and repeated ones, are left out.
        func packed() throws -> PackedTree {
            var tree = tree.fileTree()
            let firsts = blobs.map { blob in blobs.firstIndex { $0.rawDigest == blob.rawDigest } ?? 0 }
            var used: Set<Int> = []
            tree.replaceExtents { _, extents in
                for extent in extents { used.insert(firsts[Int(extent.device) - 1]) }
                return extents
            }
            let kept = used.sorted()
            guard kept.count <= Limits.maxBlobsPerImage else {
                throw ImageBuildError(.limitExceeded, "\(image.name): \(ImageDocument.tooManyDataLayers)")
            }
            let numbers = Dictionary(uniqueKeysWithValues: kept.enumerated().map { ($1, UInt16($0 + 1)) })
            tree.renumberDevices { numbers[firsts[Int($0) - 1]] ?? 0 }
            return try PackedTree(tree, kept.map { blobs[$0] })
        }
    }
}

extension FileTree {
    /// Gives each extent the device that `number` returns for its present one.
    mutating func renumberDevices(_ number: (UInt16) -> UInt16) {
        replaceExtents { _, extents in
            var extents: [Extent] = extents
            for at in extents.indices { extents[at].device = number(extents[at].device) }
            return extents
        }
    }

    /// Replaces the extents of each file. `change` gets the file's size, too.
    mutating func replaceExtents(_ change: (UInt64, [Extent]) -> [Extent]) {
        for number in inodes.indices {
            guard case .file(let size, let extents) = inodes[number].body, !extents.isEmpty else { continue }
            inodes[number].body = .file(size: size, change(size, extents))
        }
    }
}

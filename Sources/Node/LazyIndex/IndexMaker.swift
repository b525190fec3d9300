internal import ChunkModel
internal import Glibc
internal import HTTPTransfer
internal import Integrity
internal import LayerFormat
internal import LinuxSystem
package import NodeBase
package import OCISpec
package import RegistryClient

/// Makes the lazy index of an ordinary image and attaches it to the image.
package struct IndexMaker: Sendable {
    /// The identity that vouches for the layers.
    package struct Signer: Sendable {
        let certificate: [UInt8]
        let key: [UInt8]

        /// Both in PEM. The first certificate is the indexer's own.
        package init(certificate: [UInt8], key: [UInt8]) throws(LazyIndexError) {
            guard let der = LayerVoucher.certificate(inPEM: certificate) else { throw .cannotSign }
            // An index that no node believes would take the place of a good one.
            let probe = LayerVoucher(archive: SHA256.hash([]), headers: SHA256.hash([]), index: nil)
            guard probe.signed(by: der, key: key)?.claimedSigner != nil else { throw .cannotSign }
            self.certificate = der
            self.key = key
        }
    }

    package struct Made: Sendable {
        package let manifest: Descriptor
        package let artifact: Descriptor
        package let list: IndexList
        package let layers: Int
        /// Layers that were not read, since another index has their parts.
        package var reusedLayers = 0
        /// Bytes of the image's compressed layers, and of the index.
        package let imageSize: UInt64
        package let indexSize: UInt64

        package init(
            manifest: Descriptor, artifact: Descriptor, list: IndexList, layers: Int, imageSize: UInt64,
            indexSize: UInt64
        ) {
            self.manifest = manifest
            self.artifact = artifact
            self.list = list
            self.layers = layers
            self.imageSize = imageSize
            self.indexSize = indexSize
        }
    }

    private let registry: RegistryClient
    private let signer: Signer
    /// Threads that read layers.
    private let work: WorkQueue
    /// Directory for one compressed layer at a time.
    private let directory: String
    private let known = IndexedLayers()

    package init(registry: RegistryClient, signer: Signer, work: WorkQueue, directory: String) {
        self.registry = registry
        self.signer = signer
        self.work = work
        self.directory = directory
    }

    /// Lets later indexes take layers from the index beside an image. Indexes that this maker has made count anyway.
    package func reuse(_ reference: Reference, platform: Platform) async throws {
        let (manifest, image) = try await image(reference, platform)
        guard let index = try await registry.lazyIndex(of: manifest.digest, in: reference) else {
            throw LazyIndexError.noIndex("\(reference)")
        }
        known.add(image.layers, of: reference, index, in: reference)
    }

    /// - Parameters:
    ///   - place: where the index is stored.
    ///   - progress: gets the compressed bytes that were read, and all.
    package func make(
        _ reference: Reference, platform: Platform, in place: some IndexStore, annotations: [String: String] = [:],
        progress: @escaping @Sendable (_ done: UInt64, _ total: UInt64) -> Void
    ) async throws -> Made {
        let (manifest, image) = try await image(reference, platform)
        // Signatures and times differ each time, so those of an equal index are kept. Without one, they are made anew.
        var earlier: LazyIndex?
        if let source = place.source { earlier = try? await registry.lazyIndex(of: manifest.digest, in: source) }
        let total = image.layers.reduce(0) { $0 + $1.descriptor.size }
        var layers: [Digest: LazyIndex.Layer] = [:]
        var order: [Digest] = []
        var (done, reused): (UInt64, Int) = (0, 0)
        for layer in image.layers {
            if layers[layer.archive] == nil {
                // Parts that are gone or damaged are made anew.
                let copy = try? await copy(layer, reference)
                if copy != nil { reused += 1 }
                let before = done
                let parts =
                    if let copy { copy.parts } else {
                        try await read(layer, reference) { progress(before + $0, total) }
                    }
                let kept = await voucher(earlier?.layers[layer.archive], in: place.source, for: parts, of: layer)
                layers[layer.archive] = try await push(parts, kept ?? copy?.voucher, of: layer, to: place)
                order.append(layer.archive)
            }
            done += layer.descriptor.size
            progress(done, total)
        }
        let index = LazyIndex(layers: layers)
        let parts = index.parts(in: order)
        var annotations = annotations
        let created = RegistryClient.createdAnnotation
        if earlier?.parts(in: order) == parts, let time = earlier?.artifact?.annotations[created] {
            annotations[created] = time
        }
        let attached = try await place.attach(parts, annotations: annotations, to: manifest)
        if let source = place.source { known.add(image.layers, of: reference, index, in: source) }
        var made = Made(
            manifest: manifest, artifact: attached.artifact, list: attached.list, layers: order.count,
            imageSize: total, indexSize: layers.values.reduce(0) { $0 + $1.size })
        made.reusedLayers = reused
        return made
    }

    private func image(_ reference: Reference, _ platform: Platform) async throws -> (Descriptor, OrdinaryImage) {
        let found = try await registry.imageManifest(reference, platform: platform)
        guard found.manifest.layers.first?.mediaType != MediaTypes.bootstrap else {
            throw LazyIndexError.notOrdinary(found.descriptor.digest)
        }
        let config = try await registry.blob(found.manifest.config, of: reference, limit: OCILimits.maxConfigSize)
        return (found.descriptor, try OrdinaryImage(manifest: found.manifest, config: config))
    }

    /// The parts of a layer from another index; nil unless this signer has vouched for them there.
    private func copy(
        _ layer: OrdinaryImage.Layer, _ reference: Reference
    ) async throws -> (parts: LayerParts, voucher: LayerVoucher)? {
        guard let entry = known[layer, of: reference] else { return nil }
        // An index has the names of a layer's files, so a repository gets it only if it has the layer.
        _ = try await registry.blobRange(
            layer.descriptor.digest, of: reference, range: 0..<1, totalSize: layer.descriptor.size
        ) { _ in .continue }
        func bytes(_ part: Descriptor?, _ limit: Int) async throws -> [UInt8]? {
            guard let part else { return nil }
            return try await registry.blob(part, of: entry.repository, limit: limit)
        }
        let parts = LayerParts(
            headers: try await bytes(entry.parts.headers, Limits.maxBootstrapSize) ?? [],
            chunks: try await bytes(entry.parts.chunks, Limits.maxChunkIndexSize),
            places: try await bytes(entry.parts.places, LazyIndex.maxPlacesSize))
        return await voucher(entry.parts, in: entry.repository, for: parts, of: layer).map { (parts, $0) }
    }

    /// A stored voucher, if it can be read and this signer has signed it for exactly these parts.
    private func voucher(
        _ stored: LazyIndex.Layer?, in repository: Reference?, for parts: LayerParts, of layer: OrdinaryImage.Layer
    ) async -> LayerVoucher? {
        guard let stored, let repository,
            let bytes = try? await registry.blob(stored.voucher, of: repository, limit: LayerVoucher.maxBytes),
            let voucher = LayerVoucher(decoding: bytes), voucher.certificate == signer.certificate,
            voucher.statement == Self.unsigned(parts, of: layer).statement, voucher.claimedSigner != nil
        else { return nil }
        return voucher
    }

    private static func unsigned(_ parts: LayerParts, of layer: OrdinaryImage.Layer) -> LayerVoucher {
        LayerVoucher(
            archive: layer.archive, headers: SHA256.hash(parts.headers), index: parts.chunks.map { SHA256.hash($0) })
    }

    private func read(
        _ layer: OrdinaryImage.Layer, _ reference: Reference, _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> LayerParts {
        let path = "\(directory)/chunkd-layer-\(getpid())-\(layer.archive.hex)"
        let file = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW, mode: 0o600)
        // The file is gone when it is closed, however this ends.
        unlink(path)
        try await registry.download(layer.descriptor, of: reference, to: file.descriptor)
        return try await work.run { try LayerParts(layer, file, progress) }
    }

    private func push(
        _ parts: LayerParts, _ voucher: LayerVoucher?, of layer: OrdinaryImage.Layer, to place: some IndexStore
    ) async throws -> LazyIndex.Layer {
        guard let voucher = voucher ?? Self.unsigned(parts, of: layer).signed(by: signer.certificate, key: signer.key)
        else {
            throw LazyIndexError.cannotSign
        }
        func push(_ bytes: [UInt8], _ type: String) async throws -> Descriptor {
            let descriptor = Descriptor(mediaType: type, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
            try await place.put(bytes, descriptor.digest)
            return descriptor
        }
        var chunks: Descriptor?
        var places: Descriptor?
        if let bytes = parts.chunks { chunks = try await push(bytes, MediaTypes.chunkIndex) }
        if let bytes = parts.places { places = try await push(bytes, LayerPlaces.mediaType) }
        return LazyIndex.Layer(
            voucher: try await push(voucher.encoded(), LayerVoucher.mediaType),
            headers: try await push(parts.headers, LazyIndex.headersType), chunks: chunks, places: places)
    }
}

import Catalogue
import ChunkModel
import Cluster
import Fetching
import LazyIndex
import LinuxSystem
import Logging
import NodeBase
import OCISpec
import RegistryClient
import Telemetry

/// Lazy indexes of ordinary images: docs/internals/formats/lazy.md, "On a node".
extension PartsLoader {
    /// A place that may have an image's index.
    private enum IndexPlace: CustomStringConvertible {
        /// `image` is an `IndexProtocol.imageID`.
        case indexer(IndexerClient, image: Digest)
        case repository(Reference)

        var description: String { if case .repository(let reference) = self { "\(reference)" } else { "indexer" } }
    }

    /// Gives the gate layers that it does not have, if it trusts the indexer that has vouched for them. Returns the
    /// manifest with those layers. An image without an index, or with a bad one, is as before.
    /// - Parameter join: tells peers of the image, once it is known which blobs it has.
    func indexed(
        _ manifest: ImageManifest, join: @Sendable (ImageManifest) async -> Void
    ) async -> ImageManifest {
        var manifest = manifest
        for place in indexPlaces(of: manifest) where !Task.isCancelled {
            guard let index = await index(of: manifest, in: place) else { continue }
            if manifest.found == nil, let found = manifest.found(by: index) {
                manifest.found = found
                await join(manifest)
            }
            let (image, missing) = (manifest.digest, manifest.missingLayers.filter(\.mayBeLazy))
            let taken = await withTaskGroup(of: Bool.self) { group in
                for layer in missing {
                    guard let parts = index.layers[layer.archive] else { continue }
                    group.addTask { await offer(layer, parts, of: image, in: place) }
                }
                return await group.reduce(0) { $0 + ($1 ? 1 : 0) }
            }
            if taken > 0 { manifest = await located(manifest) }
            if !manifest.missingLayers.contains(where: \.mayBeLazy) { return manifest }
        }
        onMissingIndex(manifest.reference)
        return manifest
    }

    /// Nil when the place has no index, or is unavailable.
    private func index(of manifest: ImageManifest, in place: IndexPlace) async -> LazyIndex? {
        switch place {
        case .repository(let repository): return try? await registry.lazyIndex(of: manifest.digest, in: repository)
        case .indexer(let indexer, let id):
            guard case .ordinary(let image, _, _) = manifest.content else { return nil }
            do { return try await indexer.index(of: id, layers: image.layers) } catch {
                logger.warning(
                    "the indexer is unavailable", metadata: ["image": "\(manifest.reference)", "error": "\(error)"])
                return nil
            }
        }
    }

    /// The places that may have an image's index, in the order in which they are asked.
    private func indexPlaces(of manifest: ImageManifest) -> [IndexPlace] {
        let origins = manifest.origins.map { origin in
            manifest.imageIndex?.name == origin.reference.name ? manifest.imageIndex : origin.reference
        }
        let repositories: [IndexPlace] = ([indexPlace] + origins).compactMap { $0.map { .repository($0) } }
        guard let indexer else { return repositories }
        return [.indexer(indexer, image: IndexProtocol.imageID(manifest: manifest.bytes))] + repositories
    }

    /// Fetches the places of layers that came with another image, in another compression. Without them, such a layer
    /// is read from its beginning.
    func findPlaces(for manifest: ImageManifest) async {
        var lacking: [OrdinaryImage.Layer] = []
        for (layer, _) in manifest.devices where layer.compression != .zstd {
            if await layers.places(of: layer.descriptor.digest) == nil { lacking.append(layer) }
        }
        for place in indexPlaces(of: manifest) where !lacking.isEmpty {
            guard let index = await index(of: manifest, in: place) else { continue }
            for layer in lacking {
                try? await keepPlaces(index.layers[layer.archive]?.places, of: layer, manifest.digest, in: place)
            }
            lacking.removeAll { index.layers[$0.archive] != nil }
        }
    }

    private func keepPlaces(
        _ places: Descriptor?, of layer: OrdinaryImage.Layer, _ image: Digest, in place: IndexPlace
    ) async throws {
        guard let bytes = try await part(places, of: layer.archive, image, in: place, limit: LazyIndex.maxPlacesSize)
        else { return }
        try await disk.run { [content] () throws(SystemError) in
            try content.write(.places, layer.descriptor.digest, bytes)
        }
    }

    /// False when the layer has to be fetched as a whole.
    private func offer(
        _ layer: OrdinaryImage.Layer, _ parts: LazyIndex.Layer, of image: Digest, in place: IndexPlace
    ) async -> Bool {
        do {
            async let voucher = part(parts.voucher, of: layer.archive, image, in: place, limit: LayerVoucher.maxBytes)
            async let headers = part(parts.headers, of: layer.archive, image, in: place, limit: Limits.maxBootstrapSize)
            async let places: Void = keepPlaces(parts.places, of: layer, image, in: place)
            var files = [
                try ImageService.sealed("headers", await headers ?? []),
                try ImageService.sealed("voucher", try await voucher ?? []),
            ]
            if let chunks = try await part(
                parts.chunks, of: layer.archive, image, in: place, limit: Limits.maxChunkIndexSize)
            {
                files.append(try ImageService.sealed("index", chunks))
            }
            try await places
            let isTrusted = try await gate.offerLayer(layer.archive, files)
            layers.forget(layer.archive)
            metrics.layers[isTrusted ? "lazy" : "untrusted"].increment()
            if isTrusted { share(layer, parts, voucher: try await voucher ?? [], of: image) }
            return isTrusted
        } catch {
            metrics.layers["failed"].increment()
            logger.warning(
                "the lazy index of a layer is not used",
                metadata: ["layer": "\(layer.archive)", "index": "\(place)", "error": "\(error)"])
            return false
        }
    }

    /// Gets a part of an index, from peers first.
    private func part(
        _ part: Descriptor?, of layer: Digest, _ image: Digest, in place: IndexPlace, limit: Int
    ) async throws -> [UInt8]? {
        guard let part else { return nil }
        if part.size <= limit, let file = await cluster?.fetchPart(part.digest, size: part.size, of: image, .first) {
            return try file.contents(limit: limit)
        }
        switch place {
        case .indexer(let indexer, let id):
            let bytes: [UInt8] = try await indexer.part(part, of: layer, in: id, limit: limit)
            metrics.imageParts["indexer"].increment(by: part.size)
            return bytes
        case .repository(let repository):
            let bytes: [UInt8] = try await registry.blob(part, of: repository, limit: limit)
            metrics.imageParts["registry"].increment(by: part.size)
            return bytes
        }
    }

    /// Offers the parts of a layer's index to peers, who verify them.
    private func share(_ layer: OrdinaryImage.Layer, _ parts: LazyIndex.Layer, voucher: [UInt8], of image: Digest) {
        // Bytes, since an open file for each layer of all images would use up the descriptors.
        cluster?.offer(parts.voucher.digest, of: image) { try ImageService.sealed("voucher", voucher) }
        cluster?.offer(parts.headers.digest, of: image) { [gate] in try await gate.layerHeaders(layer.archive) }
        if let chunks = parts.chunks {
            cluster?.offer(chunks.digest, of: image) { [gate] in
                guard let file = try await gate.layerIndex(layer.archive) else {
                    throw AgentError(.notFound, "layer \(layer.archive) has no chunk index")
                }
                return file
            }
        }
        if let places = parts.places {
            cluster?.offer(places.digest, of: image) { [content, disk] in
                // chunkd may have replaced them since.
                guard
                    let bytes = await disk.run({
                        content.bytes(
                            .places, layer.descriptor.digest, expecting: places.digest, limit: LazyIndex.maxPlacesSize)
                    })
                else {
                    throw AgentError(.notFound, "the places of layer \(layer.archive) are not here")
                }
                return try ImageService.sealed("places", bytes)
            }
        }
    }
}

extension ImageManifest {
    /// The blobs and parts that an index names, in the order of the image's layers; nil when it lacks a layer.
    fileprivate func found(by index: LazyIndex) -> Found? {
        guard case .ordinary(let image, _, _) = content else { return nil }
        var (keys, parts): ([BlobKey], [Digest]) = ([], [])
        var seen: Set<Digest> = []
        for layer in image.layers where seen.insert(layer.archive).inserted {
            guard let known = index.layers[layer.archive] else { return nil }
            if let chunks = known.chunks { keys.append(BlobKey(blob: layer.archive, index: chunks.digest)) }
            parts += known.parts.map(\.digest)
        }
        return Found(keys: keys, parts: parts)
    }
}

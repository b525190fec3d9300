import ChunkCore
import Concurrency
import Glibc
import ImageBuild
import ImageFormat
import Integrity
import LazyIndex
import LinuxSystem
import OCISpec
import RegistryClient

/// An OCI image in a registry, which is opened through its lazy index.
struct IndexedImage {
    /// The reason why an image has no index that can be used.
    struct Unusable: Error {
        let reason: String
    }

    /// The metadata of one layer.
    private struct Layer: Sendable {
        let layer: OCIImage.Layer
        let headers: [UInt8]
        /// Nil for a layer without file data.
        let index: ChunkIndex?
        let checkpoints: LayerDevice.Checkpoints?
    }

    let finder: IndexFinder
    let reference: Reference
    let digest: Digest
    let manifest: Manifest
    let reader: any ImageReader
    let work: WorkQueue

    /// Opens the image if an indexer of `authorities`, a file with certificates, attests all its layers. Merging the
    /// layers gives the tree that chunkgate would mount.
    func open(trusting authorities: String) async throws -> Result<ImageFiles, Unusable> {
        let config = try await reader.content(manifest.config, limit: OCILimits.maxConfigSize)
        let image: OCIImage = try ImageBuildError.wrapping(.badSource, reference.description) {
            try OCIImage(manifest: manifest, config: config)
        }
        let pem: [UInt8] = ImageFilesOpener.authorities(in: authorities)
        let found: IndexFinder.Found?
        do { found = try await finder.index(of: digest, at: .registry(reference), trusting: pem) } catch {
            return .failure(Unusable(reason: "its lazy index cannot be read: \(error)"))
        }
        guard let found, image.layers.allSatisfy({ found.index.layers[$0.diffID] != nil }) else {
            return .failure(Unusable(reason: "it has no lazy index; chunkctl image index creates one"))
        }
        let trusted = AttestationAuthorities(pem: pem)
        var layers: [Layer] = []
        for layer in image.layers {
            if let known = layers.first(where: { $0.layer.diffID == layer.diffID }) {
                layers.append(known)
                continue
            }
            guard let parts = found.index.layers[layer.diffID],
                let known = try await read(layer, parts, trusted, found.read)
            else {
                let reason: String? = LocalFile.problem(authorities).map { "its lazy index cannot be verified: \($0)" }
                return .failure(
                    Unusable(reason: reason ?? "its lazy index is not signed by an indexer of \(authorities)"))
            }
            layers.append(known)
        }
        return .success(try await files(of: layers))
    }

    /// Nil when no trusted indexer attests the parts.
    private func read(
        _ layer: OCIImage.Layer, _ parts: LazyIndex.Layer, _ trusted: AttestationAuthorities,
        _ part: @escaping IndexFinder.PartReader
    ) async throws -> Layer? {
        guard let attestation = try await parts.attestation(for: layer.diffID, read: part),
            trusted.signer(of: attestation) != nil
        else { return nil }
        let headers = try await part(parts.headers, Limits.maxBootstrapSize)
        guard let chunks = parts.chunks else {
            return Layer(layer: layer, headers: headers, index: nil, checkpoints: nil)
        }
        let file = try await part(chunks, Limits.maxChunkIndexSize)
        do throws(ChunkIndex.Invalid) {
            let checkpoints = parts.checkpoints.map { checkpoints -> LayerDevice.Checkpoints in
                { try await part(checkpoints, LazyIndex.maxCheckpointsSize) }
            }
            return Layer(layer: layer, headers: headers, index: try ChunkIndex(caibx: file), checkpoints: checkpoints)
        } catch { throw ImageBuildError(.invalidImage, "\(reference), layer \(layer.diffID)", cause: error) }
    }

    private func files(of layers: [Layer]) async throws -> ImageFiles {
        var devices: [Layer] = []
        for layer in layers where layer.index != nil {
            if !devices.contains(where: { $0.layer.diffID == layer.layer.diffID }) { devices.append(layer) }
        }
        let tree = try await work.run { [devices] in
            try ImageBuildError.wrapping(.invalidImage, "\(reference): the layers cannot be merged") {
                try Self.merged(layers, devices)
            }
        }
        return ImageFiles(
            reference.description, digest, tree,
            blobs: devices.compactMap { device in
                device.index.map {
                    LayerDevice(
                        layer: device.layer, index: $0, headers: device.headers, checkpoints: device.checkpoints,
                        source: { [reader] range, bypassingCaches in
                            try await reader.part(device.layer.descriptor, range, bypassingCaches: bypassingCaches)
                        },
                        work: work)
                }
            }, work: work)
    }

    private static func merged(_ layers: [Layer], _ devices: [Layer]) throws -> BootstrapTree {
        var tree = LayerTree()
        for layer in layers {
            let device = devices.firstIndex { $0.layer.diffID == layer.layer.diffID }
            try tree.add(compressedHeaders: layer.headers, device: UInt16((device ?? -1) + 1))
        }
        let sizes = devices.map { $0.index?.rawSize ?? 0 }
        let image = try BootstrapWriter.write(tree.fileTree(), devices: sizes.map { .init(size: $0) })
        return try BootstrapTree(image, devices: sizes)
    }
}

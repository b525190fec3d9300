import Catalogue
import ChunkCore
import Concurrency
import Fetching
import ImageFormat
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient

/// An image of other tools: docs/internals/formats/lazy.md. The gate makes its bootstrap from its layers.
struct OCIImageKind: ImageKind {
    let manifest: ResolvedManifest
    let config: [UInt8]
    let dependencies: ImageDependencies
    let puller: ImagePuller
    let models: ModelPuller

    func pull(progress: @escaping PullProgress) async throws -> ResolvedManifest {
        if manifest.isModel { return try await models.pull(manifest, progress: progress) }
        return try await puller.pull(manifest, progress: progress)
    }

    func documents() throws -> [File] {
        [try File.sealed(name: "manifest", manifest.bytes), try File.sealed(name: "config", config)]
    }

    func blobs(isNew: Bool) async throws -> [BlobParts] {
        if isNew {
            try manifest.checkDeviceLimit()
            await puller.indexes.findCheckpoints(for: manifest)
        }
        await puller.loader.exchange?.announce(manifest)
        var blobs: [BlobParts] = []
        for (layer, index) in manifest.devices {
            let checkpoints = layer.isFile ? nil : await puller.indexes.layers.checkpoints(of: layer.pair)?.table
            blobs.append(try BlobParts(layer, index, checkpoints, of: manifest))
        }
        return blobs
    }

    /// `blobs` has announced its metadata.
    func offerToPeers() {
        Task { await puller.shareLayers(of: manifest) }
        guard manifest.isModel, manifest.request.usesIndexes else { return }
        Task { await puller.offerToIndexer(manifest) }
        Task {
            await dependencies.registry(for: manifest).offerSmallFiles(of: manifest.reference, manifest: manifest.bytes)
        }
    }

    /// Read-ahead stops at the end of a file.
    func guideReadAhead() {
        for (layer, index) in manifest.devices where !layer.isFile {
            Task {
                // Without them, read-ahead may fetch more than is read.
                guard
                    let data = await toleratingAbsence(
                        "cannot read a layer's tar metadata",
                        { try await puller.indexes.layers.data(of: layer.diffID) })
                else { return }
                dependencies.fetchQueue.post(
                    .files(BlobKey(blob: layer.diffID, index: index.digest), data.files(in: index.index)))
            }
        }
    }
}

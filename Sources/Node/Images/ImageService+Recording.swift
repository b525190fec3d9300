import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import Concurrency
import Fetching
import LinuxSystem
import Logging
import OCISpec
import Telemetry

/// Records images in the catalogue.
extension ImageService {
    /// Lets a name stand for an image, which is here now. Until then it stands for the one before.
    func record(_ name: String?, of manifest: ImageManifest, _ blobs: [BlobParts]) async {
        guard let name, await knownManifest(of: name) != manifest.digest else { return }
        await record(manifest, blobs, name)
    }

    /// Records the image before the gate has it. A crash in between leaves an unneeded record, and not an image whose
    /// chunks cannot be fetched. A failure to record it does not stop the mount.
    func record(_ manifest: ImageManifest, _ blobs: [BlobParts], _ name: String?) async {
        let image = CatalogueImage(
            manifest: manifest.digest,
            origins: manifest.origins.map { CatalogueOrigin($0.reference.name, provenAt: $0.provenAt) },
            references: name.map { [$0] } ?? [],
            lastUsed: WallClock.seconds, bootstrapSize: manifest.bootstrapSize,
            blobs: blobs.map { blob in
                let index = blob.description.layout.index
                return CatalogueBlob(key: blob.key, rawSize: index.rawSize, chunkCount: index.count)
            })
        do {
            try await parts.catalogue.record(image)
            for origin in manifest.origins where origin.provenAt > 0 {
                await addSource(origin.reference.name, of: blobs.map(\.description.storedDigest))
            }
            let known = try await parts.catalogue.image(manifest.digest) ?? image
            let note = ContentStore.ImageNote(repository: known.repository, references: known.references)
            let content = parts.content
            if await parts.disk.run({ content.note(manifest.digest) }) != note {
                try await parts.disk.run { () throws(SystemError) in try content.write(note, manifest.digest) }
            }
        } catch { noteCatalogueError(error) }
    }

    /// Notes a repository that has these layers. Other images with them fall back on it.
    package func addSource(_ repository: String, of layers: [Digest]) async {
        do throws(CatalogueError) { try await parts.catalogue.addSource(repository, of: layers) } catch {
            noteCatalogueError(error)
        }
        areLayerSourcesTold = false
    }

    func tellLayerSources() async {
        guard !areLayerSourcesTold else { return }
        areLayerSourcesTold = true
        do throws(CatalogueError) {
            let sources: [Digest: [String]] = try await parts.catalogue.layerSources()
            parts.pipeline.post(.layerSources(sources.mapValues { $0.compactMap { try? Reference($0) } }))
        } catch { noteCatalogueError(error) }
    }

    func addPlaces(_ blobs: [BlobParts]) {
        let catalogue = parts.catalogue
        Task {
            for blob in blobs {
                do throws(CatalogueError) {
                    try await catalogue.addPlaces(of: blob.key, blob.description.layout.index)
                } catch { self.noteCatalogueError(error) }
            }
        }
    }

    func noteCatalogueError(_ error: any Error) {
        // A stop of chunkd ends requests to the catalogue too.
        if error is CancellationError || Task.isCancelled { return }
        parts.metrics.catalogueErrors[(error as? CatalogueError)?.reason ?? "io"].increment()
        parts.logger.error("the catalogue could not be read or written", metadata: ["error": "\(error)"])
    }
}

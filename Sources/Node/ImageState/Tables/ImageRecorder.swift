import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Fetching
import LinuxSystem
import Logging
import OCISpec
import Telemetry

/// Records images in the catalogue, and restores its records from the content store.
@ImageActor
package final class ImageRecorder {
    private let dependencies: ImageDependencies

    package nonisolated init(_ dependencies: ImageDependencies) { self.dependencies = dependencies }

    /// Runs a request whose failure the caller can do without. It is counted and logged, and the result is nil.
    @discardableResult
    package func attempt<Value>(_ request: (Catalogue) async throws -> Value) async -> Value? {
        do { return try await request(dependencies.catalogue) } catch {
            // A stop of chunkd ends requests to the catalogue too.
            if error is CancellationError || Task.isCancelled { return nil }
            dependencies.metrics.catalogueErrors[(error as? CatalogueError)?.reason ?? "io"].increment()
            dependencies.logger.error("the catalogue could not be read or written", metadata: ["error": "\(error)"])
            return nil
        }
    }

    /// The last known image of a reference. No registry is asked.
    func knownManifest(of name: String) async -> Digest? {
        do throws(CatalogueError) { return try await dependencies.catalogue.manifest(of: name) } catch {
            dependencies.metrics.catalogueErrors[error.reason].increment()
            return nil
        }
    }

    /// All images in the catalogue; none if it cannot be read.
    package func images() async -> [CatalogueImage] { await attempt { try await $0.images() } ?? [] }

    /// The manifest with the repositories that the catalogue has for its image.
    package func withOrigins(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        manifest.adding(Self.origins(await attempt { try await $0.image(manifest.digest)?.origins ?? [] } ?? []))
    }

    package static func origins(_ known: [CatalogueOrigin]) -> [ImageOrigin] {
        known.compactMap { origin in
            (try? Reference(origin.repository)).map { ImageOrigin(reference: $0, provenAt: origin.provenAt) }
        }
    }

    /// Lets a name stand for an image, which is here now. Until then it stands for the one before.
    package func record(_ name: String?, of manifest: ResolvedManifest, _ blobs: [BlobParts]) async {
        guard let name else { return }
        var names: [String] = [name]
        // A generated manifest cannot be requested by its digest, so it also gets the name that reproduces it.
        if let reference = try? Reference(name), !reference.isInRegistry || manifest.document.selectedFrom != nil {
            names.append(reference.pinned(to: manifest.digest, manifest: manifest.document).canonical)
        }
        for name in names where await knownManifest(of: name) != manifest.digest { await record(manifest, blobs, name) }
    }

    /// Records the image before the gate has it. A crash in between leaves an unneeded record, and not an image whose
    /// chunks cannot be fetched. A failure to record it does not stop the mount.
    package func record(_ manifest: ResolvedManifest, _ blobs: [BlobParts], _ name: String?) async {
        let image = CatalogueImage(
            manifest: manifest.digest,
            origins: manifest.origins.map { CatalogueOrigin($0.reference.name, provenAt: $0.provenAt) },
            references: name.map { [$0] } ?? [],
            lastUsed: WallClock.seconds, bootstrapSize: manifest.image.bootstrapSize,
            blobs: blobs.map { blob in
                let index = blob.description.layout.index
                return CatalogueBlob(key: blob.key, rawSize: index.rawSize, chunkCount: index.count)
            })
        await attempt { catalogue in
            try await catalogue.record(image)
            // The digest of a model's file is no secret, so other images must not reach its repository by it.
            let layers: [Digest] = blobs.filter { !$0.isFile }.map(\.description.storedDigest)
            for origin in manifest.origins.reversed() where origin.provenAt > 0 {
                await addSource(origin.reference.name, of: layers)
            }
            let known = try await catalogue.image(manifest.digest) ?? image
            let note = ContentStore.ImageNote(repository: known.repository, references: known.references)
            let content = dependencies.content
            if await dependencies.disk.run({ content.note(manifest.digest) }) != note {
                try await dependencies.disk.run { () throws(SystemError) in
                    try content.restoreDocuments(of: manifest)
                    try content.write(note, manifest.digest)
                }
            }
        }
    }

    /// Notes a repository that has these layers. Other images with them fall back on it.
    package func addSource(_ repository: String, of layers: [Digest]) async {
        await attempt { try await $0.addSource(repository, of: layers) }
        guard let reference: Reference = try? Reference(repository) else { return }
        dependencies.fetchQueue.post(.layerSources(Dictionary(layers.map { ($0, [reference]) }) { first, _ in first }))
    }

    /// The chunks of a model's file have no digests of their own, so no other blob can use them.
    package func addLocations(_ blobs: [BlobParts]) {
        Task {
            for blob in blobs where !blob.isFile {
                await attempt { try await $0.addLocations(of: blob.key, blob.description.layout.index) }
            }
        }
    }

    package func noteUses(of images: [Digest]) async {
        guard !images.isEmpty else { return }
        let now: Double = WallClock.seconds
        await attempt { try await $0.touch(images.map { (manifest: $0, at: now) }) }
    }

    /// Restores what the catalogue has lost of an image, from its stored files. `kept` is what it still has.
    package func relearn(_ info: GateProtocol.ImageInfo, _ kept: CatalogueImage?, _ loader: ManifestLoader) async {
        let content = dependencies.content
        do {
            guard let note = await dependencies.disk.run({ content.note(info.manifest) }) else { return }
            // The first repository is the one that its registry had confirmed, if any was confirmed.
            let noted = [CatalogueOrigin(note.repository, provenAt: WallClock.seconds)] + Self.repositories(of: note)
            let origins: [CatalogueOrigin] = if let kept, !kept.origins.isEmpty { kept.origins } else { noted }
            // A tag in the note may have moved to another image since.
            var references: [String] = []
            for name in note.references where await knownManifest(of: name) == nil { references.append(name) }
            // This is enough to fetch the documents again, which a power cut may have torn.
            try await dependencies.catalogue.record(
                CatalogueImage(
                    manifest: info.manifest, origins: origins, references: references,
                    lastUsed: kept?.lastUsed ?? WallClock.seconds, bootstrapSize: info.bootstrapSize, blobs: []))
            guard let (bytes, config) = await dependencies.disk.run({ content.documents(of: info.manifest) }) else {
                return
            }
            // No registry is asked here, since the readers of all images wait meanwhile.
            let stored = try ResolvedManifest(
                digest: info.manifest, bytes: bytes, origins: Self.origins(origins), config: config)
            let manifest = await loader.located(stored).with(names: info.blobs.map(\.digest)).scoped(to: info)
            guard manifest.keys.count == info.blobs.count else { return }
            let blobs = zip(manifest.keys, info.blobs).map { key, blob in
                CatalogueBlob(key: key, rawSize: blob.rawSize, chunkCount: Int(blob.chunkCount))
            }
            try await dependencies.catalogue.record(
                CatalogueImage(
                    manifest: info.manifest, origins: origins, references: references,
                    lastUsed: kept?.lastUsed ?? WallClock.seconds, bootstrapSize: info.bootstrapSize, blobs: blobs))
            for (key, device) in zip(manifest.keys, manifest.devices) where !device.layer.isFile {
                try await dependencies.catalogue.addLocations(of: key, device.index.index)
            }
            for key in manifest.keys where manifest.devices.isEmpty {
                if let bytes = await dependencies.stored(.index, key.index, limit: Limits.maxChunkIndexSize) {
                    try await dependencies.catalogue.addLocations(of: key, try ChunkIndex(caibx: bytes))
                }
            }
        } catch {
            dependencies.logger.warning(
                "an image could not be restored to the catalogue",
                metadata: ["manifest": "\(info.manifest)", "error": "\(error)"])
        }
    }

    /// Repositories among an image's references, other than the first.
    private static func repositories(of note: ContentStore.ImageNote) -> [CatalogueOrigin] {
        let names = Set(note.references.compactMap { (try? Reference($0))?.name }).subtracting([note.repository])
        return names.sorted().map { CatalogueOrigin($0, provenAt: 0) }
    }
}

import ChunkCore
import Concurrency
import Glibc
import ImageBuild
import ImageFormat
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// Opens images, so that their files can be read without a mount. Manifest, config and metadata are fetched.
package struct ImageFilesOpener: Sendable {
    let registry: RegistryClient
    let platform: Platform?
    /// File with the authorities whose indexers may attest the layers of OCI images.
    let indexers: String
    /// The setting `indexer.repository`; empty without one.
    let indexRepository: String
    let temporaryDirectory: String?
    let progress: @Sendable (BuildProgress) -> Void

    /// Opens an image for the time of `body`.
    package func open<Value: Sendable>(
        _ location: ImageDestination, _ body: @Sendable (ImageFiles) async throws -> Value
    ) async throws -> Value {
        let reader = try location.reader(registry)
        let work = try WorkQueue("image-files", threads: max(2, min(8, sysconf(Int32(_SC_NPROCESSORS_ONLN)))))
        defer { work.stop() }
        let (descriptor, manifest, bytes) = try await reader.manifest(platform ?? .current)
        if manifest.layers.first?.mediaType == MediaTypes.bootstrap {
            return try await body(try await files(location, reader, descriptor.digest, manifest, bytes, work))
        }
        if let model = try await reader.model(manifest, bytes: bytes, named: location.description) {
            if case .registry(let reference) = location {
                ModelRequests.warn(unmatched: reference.selection.unmatchedPatterns(in: bytes))
            }
            let opener: ModelOpener = await modelOpener(
                location, reader, manifest.selectedFrom ?? descriptor.digest, work)
            return try await body(try await opener.open(model, digest: descriptor.digest))
        }
        let reason: String
        switch location {
        case .registry(let reference):
            let indexed = IndexedImage(
                finder: IndexFinder(client: registry, repository: indexRepository), reference: reference,
                digest: descriptor.digest, manifest: manifest,
                reader: reader, work: work)
            switch try await indexed.open(trusting: indexers) {
            case .success(let files): return try await body(files)
            case .failure(let missing): reason = missing.reason
            }
        case .layout: reason = "an OCI layout has no lazy indexes"
        }
        return try await unpacked(location, descriptor.digest, because: reason, work, body)
    }

    private func files(
        _ location: ImageDestination, _ reader: any ImageReader, _ digest: Digest, _ manifest: Manifest,
        _ bytes: [UInt8], _ work: WorkQueue
    ) async throws -> ImageFiles {
        let image: ChunkdImage = try ImageBuildError.wrapping(.badSource, location.description) {
            try ChunkdImage(manifest: manifest, bytes: bytes)
        }
        let bootstrap = try await reader.content(image.bootstrap, limit: Limits.maxBootstrapSize)
        let tree: BootstrapTree = try await work.run {
            try ImageBuildError.wrapping(.invalidImage, "\(location): the bootstrap") {
                try BootstrapTree(bootstrap, devices: image.blobs.map(\.rawSize))
            }
        }
        return ImageFiles(
            location.description, digest, tree,
            blobs: image.blobs.map { BlobDevice(blob: $0, reader: reader, work: work) }, work: work)
    }

    /// The indexers' CAs. An unreadable file is only reported, since every image can be read without an index.
    static func authorities(in path: String) -> [UInt8] {
        let pem: [UInt8]? = tolerating("cannot read the CAs of indexers, so none is trusted", mayBeMissing: true) {
            try File(path: path, flags: O_RDONLY).contents(limit: 1 << 20)
        }
        return reportingProblem(of: pem ?? [], at: path)
    }

    static func reportingProblem(of pem: [UInt8], at path: String) -> [UInt8] {
        if let problem = AttestationAuthorities(pem: pem).problem {
            Console.note("chunkctl: no indexer is trusted: \(path): \(problem)")
        }
        return pem
    }

    private func modelOpener(
        _ location: ImageDestination, _ reader: any ImageReader, _ published: Digest, _ work: WorkQueue
    ) async -> ModelOpener {
        let pem: [UInt8] = Self.authorities(in: indexers)
        let finder: IndexFinder = IndexFinder(client: registry, repository: indexRepository)
        // A model is readable without an index.
        let index: IndexFinder.Found? = await tolerating("cannot read the model's lazy index") {
            pem.isEmpty ? nil : try await finder.index(of: published, at: location, trusting: pem)
        }
        return ModelOpener(
            location: location, reader: reader, index: index, authorities: AttestationAuthorities(pem: pem),
            downloads: TemporaryDownloads(directory: temporaryDirectory, work: work, progress: progress))
    }

    // MARK: - Whole images

    /// Fetches all layers of an OCI image, and packs them into a temporary OCI layout.
    private func unpacked<Value: Sendable>(
        _ location: ImageDestination, _ digest: Digest, because reason: String, _ work: WorkQueue,
        _ body: @Sendable (ImageFiles) async throws -> Value
    ) async throws -> Value {
        Console.note("chunkctl: \(location) is downloaded in full first: \(reason)")
        let layout = try await work.run { try BuildDirectory("chunkd-files", in: temporaryDirectory) }
        let result: Result<Value, any Error>
        do {
            var options = BuildOptions()
            options.format = .raw
            options.temporaryDirectory = temporaryDirectory
            let source: ImageSource
            switch location {
            case .registry(let reference): source = .registry(reference.pinned(to: digest))
            case .layout(let path, let tag):
                source = .layout(path: path, tag: tag)
                options.platforms = try await location.reader(registry).index() == nil ? [] : [platform ?? .current]
            }
            let packed = ImageDestination.layout(path: layout.path + "/oci", tag: nil)
            _ = try await ImageBuilder(options: options, registry: registry)
                .build(source: source, destination: packed, progress: progress)
            let reader = try packed.reader(nil)
            let (_, manifest, bytes) = try await reader.manifest(.current)
            let packedFiles = try await files(packed, reader, digest, manifest, bytes, work)
            result = .success(
                try await body(
                    ImageFiles(
                        location.description, digest, packedFiles.tree, blobs: Array(packedFiles.devices.dropFirst()),
                        work: work)))
        } catch { result = .failure(error) }
        // The work is not cancelled with the task, so that temporary files are always removed.
        await work.run {
            for directory in ["/oci/blobs/sha256", "/oci/blobs", "/oci", ""] {
                try? Directory.removeFlat(layout.path + directory)
            }
        }
        return try result.get()
    }
}

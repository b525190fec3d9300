import ChunkModel
import Cluster
import Concurrency
import Fetching
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// Gets manifests and configs from the content store, else from peers (configs only), else from the registry.
struct ManifestLoader: Sendable {
    let parts: ImageDependencies
    /// Nil without peers.
    let exchange: MetadataExchange?

    /// The manifest with this digest, from disk or from the first repository that gives it.
    /// - Parameter ifOrdinary: called before anything more of an ordinary image is fetched. It throws to prevent that.
    func manifest(
        _ digest: Digest, _ origins: [ImageOrigin], ifOrdinary: @Sendable () throws -> Void = {}
    ) async throws -> ImageManifest {
        let content = parts.content
        if let bytes = await parts.disk.run({ content.verified(.manifest, digest, limit: Limits.maxManifestSize) }) {
            return try await checked(digest, bytes, origins, ifOrdinary: ifOrdinary)
        }
        return try await origins.asking { reference in
            try await fetchManifest(
                try Reference(registry: reference.registry, repository: reference.repository, digest: digest),
                ifOrdinary: ifOrdinary)
        }.adding(origins)
    }

    /// The manifest that a reference stands for now. An index leads to this platform's image. The manifest always comes
    /// from the registry, because getting it there proves the right to pull the image.
    func fetchManifest(_ reference: Reference, ifOrdinary: @Sendable () throws -> Void = {}) async throws
        -> ImageManifest
    {
        let named: FetchedManifest = try await parts.registry.manifest(reference)
        let found = try await parts.registry.imageManifest(in: named, of: reference, platform: .current)
        let manifest = try await checked(
            found.descriptor.digest, found.bytes, [ImageOrigin(reference: reference, provenAt: WallClock.seconds)],
            ifOrdinary: ifOrdinary)
        let content = parts.content
        try await parts.disk.run { [index = named.descriptor.digest] () throws(SystemError) in
            try content.write(.manifest, manifest.digest, manifest.bytes)
            if index != manifest.digest { try content.addParent(index, of: manifest.digest) }
        }
        return manifest
    }

    /// Checks a manifest. For an ordinary image, this fetches its config, and asks the gate which layers it has.
    private func checked(
        _ digest: Digest, _ bytes: [UInt8], _ origins: [ImageOrigin], ifOrdinary: @Sendable () throws -> Void
    ) async throws -> ImageManifest {
        guard let document = try? OCIJSON.decode(Manifest.self, from: bytes), ImageManifest.isOrdinary(document) else {
            return try ImageManifest(digest: digest, bytes: bytes, origins: origins)
        }
        try ifOrdinary()
        let config = try await config(document.config, of: digest, manifest: bytes, origins)
        return await located(try ImageManifest(digest: digest, bytes: bytes, origins: origins, config: config))
    }

    private func config(
        _ part: Descriptor, of image: Digest, manifest: [UInt8], _ origins: [ImageOrigin]
    ) async throws -> [UInt8] {
        let content = parts.content
        if let bytes = await parts.disk.run({ content.verified(.config, part.digest, limit: OCILimits.maxConfigSize) })
        {
            return bytes
        }
        if let origin = origins.first { exchange?.share(image, manifest: manifest, of: origin.reference) }
        // A peer that gets the config from this node asks for the index next.
        parts.cluster?.metadata.expect([.config, .index], of: image)
        do {
            let bytes: [UInt8] = try await download(config: part, of: image, origins)
            try await parts.disk.run { () throws(SystemError) in try content.write(.config, part.digest, bytes) }
            parts.cluster?.metadata.settle(.config, of: image, isHere: true)
            return bytes
        } catch {
            for document in [MetadataDocument.config, .index] {
                parts.cluster?.metadata.settle(document, of: image, isHere: false)
            }
            throw error
        }
    }

    private func download(config part: Descriptor, of image: Digest, _ origins: [ImageOrigin]) async throws -> [UInt8] {
        if let bytes = await exchange?.config(part, of: image) { return bytes }
        do {
            return try await origins.asking {
                try await parts.registry.blob(part, of: $0, limit: OCILimits.maxConfigSize)
            }
        } catch {
            guard let bytes = await exchange?.config(part, of: image, isLastResort: true) else { throw error }
            return bytes
        }
    }

    /// Adds the chunk indexes of the layers that the gate has.
    func located(_ manifest: ImageManifest) async -> ImageManifest {
        var indexes: [Digest: ImageManifest.LayerIndex?] = [:]
        for layer in manifest.layers where indexes[layer.archive] == nil {
            // A layer that the gate does not have is brought before the image is opened.
            guard let file = try? await parts.gate.layerIndex(layer.archive) as File?? else { continue }
            guard let file else {
                indexes[layer.archive] = .some(nil)
                continue
            }
            let index = await parts.disk.run { () -> ImageManifest.LayerIndex? in
                guard let bytes = try? file.contents(limit: Limits.maxChunkIndexSize) else { return nil }
                return try? ImageManifest.LayerIndex(bytes, digest: SHA256.hash(bytes))
            }
            if let index { indexes[layer.archive] = index }
        }
        return manifest.with(indexes: indexes)
    }
}

extension [ImageOrigin] {
    /// Asks the repositories of an image one after the other, until one answers. If none does, throws the error of the
    /// first, which is the one that should have the part.
    func asking<Value>(_ body: (Reference) async throws -> Value) async throws -> Value {
        var firstError: (any Error)?
        for origin in self where !Task.isCancelled {
            do { return try await body(origin.reference) } catch { firstError = firstError ?? error }
        }
        throw firstError ?? CancellationError()
    }
}

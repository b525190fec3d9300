import ChunkCore
import Cluster
import Concurrency
import Downloads
import Fetching
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// A manifest whose config has not been loaded yet.
package struct RawManifest: Sendable {
    package let digest: Digest
    package let bytes: [UInt8]
    package var origins: [ImageOrigin]
    /// The digest that the registry returned for the reference: this one, or an index's. Nil if it was read from disk.
    package var named: Digest?

    package init(digest: Digest, bytes: [UInt8], origins: [ImageOrigin], named: Digest? = nil) {
        self.digest = digest
        self.bytes = bytes
        self.origins = origins
        self.named = named
    }

    package var isOCI: Bool { oci != nil }
    package var isModel: Bool { FileList.isModel(manifest: bytes) }
    fileprivate var oci: Manifest? {
        (try? OCIJSON.decode(Manifest.self, from: bytes)).flatMap { ImageManifest.isOCI($0) ? $0 : nil }
    }
}

/// Gets manifests and configs from the content store, else from the mirror or peers (configs), else from the registry.
package struct ManifestLoader: Sendable {
    package let dependencies: ImageDependencies
    /// Nil without peers.
    package let exchange: MetadataExchange?
    /// The manifests that it loads keep this.
    package var requester: Requester?
    /// Has the config that containerd has just downloaded.
    package var mirror: (any LocalBlobs)?
    /// Called before the registry is asked for a config.
    package var onConfigRequest: @Sendable () -> Void = {}

    package init(dependencies: ImageDependencies, exchange: MetadataExchange?, requester: Requester? = nil) {
        self.dependencies = dependencies
        self.exchange = exchange
        self.requester = requester
    }

    private var registry: RegistryClient { dependencies.registry.acting(for: requester) }

    /// The manifest with this digest, from disk or from the first repository that gives it.
    package func manifest(_ digest: Digest, _ origins: [ImageOrigin]) async throws -> ResolvedManifest {
        if let document = await stored(digest, origins) { return try await load(document) }
        return try await origins.asking { try await load(download(digest, from: $0)) }.adding(origins)
    }

    /// The manifest that a reference stands for now. An index leads to this platform's image.
    package func fetchManifest(_ reference: Reference) async throws -> ResolvedManifest {
        try await load(download(reference))
    }

    package func stored(_ digest: Digest, _ origins: [ImageOrigin]) async -> RawManifest? {
        await dependencies.stored(.manifest, digest, limit: Limits.maxManifestSize)
            .map { RawManifest(digest: digest, bytes: $0, origins: origins) }
    }

    package func download(_ digest: Digest, from reference: Reference) async throws -> RawManifest {
        try await download(reference.isInRegistry ? reference.byDigest(digest) : reference.pinned(to: digest))
    }

    private func download(_ reference: Reference) async throws -> RawManifest {
        let named: FetchedManifest = try await fetch(reference)
        let found = try await registry.imageManifest(in: named, of: reference, platform: .current) {
            (entry) throws(RegistryError) in try await fetch(entry)
        }
        return RawManifest(
            digest: found.descriptor.digest, bytes: found.bytes,
            origins: [ImageOrigin(reference: reference, provenAt: WallClock.seconds)], named: named.descriptor.digest)
    }

    /// During an outage, a public manifest can come from the cluster. A tenant's request always needs the registry.
    private func fetch(_ reference: Reference) async throws(RegistryError) -> FetchedManifest {
        if reference.originKind == .hub, let known = dependencies.records, requester?.hasOwnHub != true {
            return try await fetch(model: reference, known)
        }
        guard let known = dependencies.records, requester?.isNode != false, reference.isInRegistry else {
            return try await registry.manifest(reference)
        }
        let found: FetchedManifest
        do throws(RegistryError) { found = try await registry.manifest(reference) } catch {
            guard let found = await known.manifest(reference, after: error),
                await known.consent(toPublic: reference.byDigest(found.descriptor.digest)) != .unknown
            else { throw error }
            return found
        }
        // A registry may show a model's manifest and still protect its files.
        if !FileList.isModel(manifest: found.bytes),
            await registry.isAnonymous(reference.byDigest(found.descriptor.digest))
        {
            await known.note(found, of: reference)
        }
        return found
    }

    /// A public model that is pinned by its digest can come from the cluster, whoever asks. A peer gains nothing by lying:
    /// a private model has another manifest, and each stored file needs its own key.
    private func fetch(model reference: Reference, _ known: RegistryRecords) async throws(RegistryError)
        -> FetchedManifest
    {
        let retriesEnd: ContinuousClock.Instant? = RegistryClient.retriesEnd
        let first: Result<FetchedManifest, RegistryError> = await RegistryClient.$retriesEnd.withValue(
            retriesEnd ?? reference.digest.map { _ in .now + ImageResolver.resolveTimeout }
        ) {
            do throws(RegistryError) { return .success(try await registry.manifest(reference)) } catch {
                return .failure(error)
            }
        }
        let found: FetchedManifest
        do throws(RegistryError) { found = try first.get() } catch {
            guard reference.digest != nil else { throw error }
            if let shared = await known.manifest(reference, after: error),
                case .manifest(let manifest) = shared.document,
                manifest.isPublicModel(reference)
            {
                await registry.visibility?.note(.anonymous, on: reference.byDigest(shared.descriptor.digest))
                return shared
            }
            guard error.code == .rateLimited, retriesEnd == nil else { throw error }
            found = try await registry.manifest(reference)
        }
        let pinned: Reference = reference.byDigest(found.descriptor.digest)
        if await registry.isAnonymous(pinned) { await known.note(found, of: pinned) }
        return found
    }

    /// Checks a manifest and stores it. For an OCI image, this fetches its config, and asks the gate which layers it has.
    /// - Parameter running: the samples of a pull for containers. Those of other requests are begun here.
    package func load(_ document: RawManifest, sampling running: Sampling? = nil) async throws -> ResolvedManifest {
        let (digest, bytes, origins) = (document.digest, document.bytes, document.origins)
        if requester?.isExclusive != true, requester?.isAnonymous != true,
            let image = origins.first?.reference.byDigest(digest), registry.visibility?.isReported(image) == true
        {
            var anonymous = self
            anonymous.requester = Requester(nodeFor: image, isAnonymous: true)
            return try await anonymous.load(document, sampling: running)
        }
        var sampling: Sampling? = running
        if sampling == nil, document.named != nil, let origin = origins.first?.reference {
            sampling = await dependencies.keys.beginSampling(bytes, at: origin.byDigest(digest), for: requester)
        }
        var manifest: ResolvedManifest
        if let part = document.oci?.config {
            for origin in origins { await registry.restoreRecords(from: bytes, of: origin.reference) }
            let config: [UInt8] =
                ImageManifest.needsConfig(bytes)
                ? try await self.config(part, of: digest, manifest: bytes, origins) : []
            manifest = await located(
                try ResolvedManifest(
                    digest: digest, bytes: bytes, origins: origins, config: config, requester: requester))
        } else {
            manifest = try ResolvedManifest(digest: digest, bytes: bytes, origins: origins, requester: requester)
        }
        manifest.sampling = sampling
        guard let named = document.named else { return manifest }
        try await dependencies.disk.run { [content = dependencies.content] () throws(SystemError) in
            try content.write(.manifest, digest, bytes)
            if named != digest { try content.addParent(named, of: digest) }
        }
        return manifest
    }

    private func config(
        _ part: Descriptor, of image: Digest, manifest: [UInt8], _ origins: [ImageOrigin]
    ) async throws -> [UInt8] {
        if let bytes = await dependencies.stored(.config, part.digest, limit: OCILimits.maxConfigSize) { return bytes }
        guard let exchange, let origin: Reference = origins.first?.reference.byDigest(image),
            await dependencies.keys.sharing(
                of: origin, manifest,
                model: FileList.isModel(manifest: manifest) ? (try? OCIJSON.decode(Manifest.self, from: manifest)) : nil
            )?
            .isPublic == true
        else {
            // The key of a private image is derived from its config too.
            let bytes =
                if let copy = await mirrored(part, origins) { copy } else { try await download(config: part, origins) }
            try await dependencies.store(.config, part.digest, bytes)
            return bytes
        }
        await exchange.claim(image, for: .publicImage)
        exchange.share(image, manifest: manifest, as: .publicImage, of: origin)
        // A peer that gets the config from this node asks for the index next.
        dependencies.cluster?.metadata.expect([.config, .index], of: image)
        do {
            let bytes: [UInt8] = try await download(config: part, of: image, origins)
            try await dependencies.store(.config, part.digest, bytes)
            dependencies.cluster?.metadata.resolve(.config, of: image, isHere: true)
            return bytes
        } catch {
            for document in [MetadataDocument.config, .index] {
                dependencies.cluster?.metadata.resolve(document, of: image, isHere: false)
            }
            throw error
        }
    }

    private func download(config part: Descriptor, of image: Digest, _ origins: [ImageOrigin]) async throws -> [UInt8] {
        if let bytes = await mirrored(part, origins) {
            // The search for the index relies on this.
            await dependencies.cluster?.metadata.seekMetadata(.config, of: image, isFirst: true)
            return bytes
        }
        if let bytes = await exchange?.config(part, of: image) { return bytes }
        do {
            return try await download(config: part, origins)
        } catch {
            guard let bytes = await exchange?.config(part, of: image, isLastResort: true) else { throw error }
            return bytes
        }
    }

    private func download(config part: Descriptor, _ origins: [ImageOrigin]) async throws -> [UInt8] {
        onConfigRequest()
        return try await origins.asking { try await registry.blob(part, of: $0, limit: OCILimits.maxConfigSize) }
    }

    private func mirrored(_ config: Descriptor, _ origins: [ImageOrigin]) async -> [UInt8]? {
        guard let origin = origins.first?.reference, config.size <= OCILimits.maxConfigSize else { return nil }
        let bytes = await mirror?.piece(0, of: config, in: origin, fetcher: PieceFetcher(registry))
        return bytes.flatMap { SHA256.hash($0) == config.digest ? $0 : nil }
    }

    /// Adds the chunk indexes of the layers that the gate has.
    package func located(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        var indexes: [Digest: ResolvedManifest.LayerIndex?] = [:]
        for layer in manifest.allLayers where indexes[layer.diffID] == nil {
            // A layer that the gate does not have is brought before the image is opened.
            await toleratingAbsence("cannot read a chunk index") { () async throws -> Void in
                indexes.updateValue(try await index(of: layer.diffID), forKey: layer.diffID)
            }
        }
        return manifest.with(indexes: indexes)
    }

    /// Nil for a layer without file data.
    private func index(of layer: Digest) async throws -> ResolvedManifest.LayerIndex? {
        guard let file: File = try await dependencies.gate.layerIndex(layer) else { return nil }
        return try await dependencies.disk.run {
            let bytes: [UInt8] = try file.contents(limit: Limits.maxChunkIndexSize)
            return try ResolvedManifest.LayerIndex(bytes, digest: SHA256.hash(bytes))
        }
    }
}

extension [ImageOrigin] {
    /// Asks the repositories of an image one after the other, until one answers. If none does, throws the error of the
    /// first, which is the one that should have the part.
    package func asking<Value>(_ body: (Reference) async throws -> Value) async throws -> Value {
        var firstError: (any Error)?
        for origin in self where !Task.isCancelled {
            do { return try await body(origin.reference) } catch { firstError = firstError ?? error }
        }
        throw firstError ?? CancellationError()
    }
}

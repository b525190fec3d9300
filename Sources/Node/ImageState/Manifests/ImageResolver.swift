import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import Logging
import OCISpec
import RegistryClient

/// Finds the manifest that a reference or digest stands for.
@ImageActor
package struct ImageResolver {
    package let dependencies: ImageDependencies
    package let table: ImageTable
    package let recorder: ImageRecorder
    package let loader: ManifestLoader

    package nonisolated init(
        dependencies: ImageDependencies, table: ImageTable, recorder: ImageRecorder, loader: ManifestLoader
    ) {
        self.dependencies = dependencies
        self.table = table
        self.recorder = recorder
        self.loader = loader
    }

    /// How long a registry may take to resolve a tag when the node has an earlier answer.
    package nonisolated static let resolveTimeout = Duration.seconds(5)
    /// The same for the Hub, where resolving includes the download of small files. Retries still end earlier.
    private nonisolated static let hubTimeout: Duration = .seconds(60)

    /// The image that a reference stands for. The registry is asked for a tag. If it cannot be reached, the tag's last
    /// known image is taken, if the node has one. A digest alone, or the beginning of one, stands for an image on this
    /// node.
    package func resolve(_ text: String, for requester: Requester?) async throws -> (
        manifest: ResolvedManifest, name: String?
    ) {
        let loader = ManifestLoader(dependencies: dependencies, exchange: self.loader.exchange, requester: requester)
        if requester?.isExclusive == true { return try await resolveAtOrigin(try Reference(text), loader) }
        if DigestPrefix(text) != nil { return (try await stored(text).scoped(to: nil), nil) }
        let reference = try Reference(text)
        let name = Self.canonical(reference)
        var known: Digest? = await lastKnownImage(reference)
        // A reference with a digest does not prove that its registry has given the image, so proven repositories come
        // first.
        let origin = ImageOrigin(reference: reference, provenAt: 0)
        // Only the origin of a generated manifest can tell whether a digest belongs to a revision and a selection.
        let named: Digest? = reference.isInRegistry ? await imageDigest(in: reference) : nil
        if let digest = known ?? named, reference.digest != nil {
            // A request's credentials are kept for later reads only once the origin has accepted them.
            guard requester != nil else { return (try await loader.manifest(digest, [origin]), name) }
            if let info = table.states[digest]?.info {
                if !info.isPartial, info.blobs.allSatisfy({ $0.residentCount == $0.chunkCount }) {
                    return (try await loader.manifest(digest, [origin]), name)
                }
                known = digest
            }
        }
        // The last known image of this name may have come from another store.
        if reference.digest == nil, requester?.hasOwnStore == true { known = nil }
        guard let known else { return (try await loader.fetchManifest(reference), name) }
        do {
            return (try await fetchPromptly(reference, loader), name)
        } catch  where Self.isOutage(error) {
            dependencies.logger.warning(
                "registry is not responding: using the last known image for the reference",
                metadata: ["reference": "\(name)", "manifest": "\(known)", "error": "\(error)"])
            var manifest: ResolvedManifest = try await loader.manifest(known, [origin])
            if reference.digest == nil, !reference.namesCommit { manifest.request.outage = "\(error)" }
            return (manifest, name)
        }
    }

    /// The image that the origin last returned for a reference. For the Hub, a commit or a digest alone finds the
    /// pinned reference that has it.
    package func lastKnownImage(_ reference: Reference) async -> Digest? {
        if let known = await recorder.knownManifest(of: reference.canonical) { return known }
        guard !reference.isInRegistry, reference.tag.map({ HubRevision.isGitID($0) }) ?? (reference.digest != nil)
        else {
            return nil
        }
        let names: [String]? = await recorder.attempt { try await $0.references(beginning: reference.name) }
        let confirmed: [Reference] = (names ?? []).compactMap { try? Reference($0) }
        return confirmed.first { pinned in
            guard pinned.digest != nil, pinned.name == reference.name,
                [pinned.selection, pinned.selection.with(ref: nil)].contains(reference.selection)
            else { return false }
            return pinned.tag == (reference.tag ?? pinned.tag) && pinned.digest == (reference.digest ?? pinned.digest)
        }?.digest
    }

    private nonisolated func fetchPromptly(_ reference: Reference, _ loader: ManifestLoader) async throws
        -> ResolvedManifest
    {
        if reference.isInRegistry {
            return try await withTimeout(Self.resolveTimeout) { try await loader.fetchManifest(reference) }
        }
        return try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now + Self.resolveTimeout) {
            // A bucket's manifest needs the digests of its new objects, which takes as long as their download.
            if reference.originKind == .bucket { return try await loader.fetchManifest(reference) }
            return try await withTimeout(Self.hubTimeout) { try await loader.fetchManifest(reference) }
        }
    }

    /// Resolves a tenant's reference. Nothing on the node may stand in for the origin's answer to its credentials,
    /// except a public model while the Hub is unavailable.
    private func resolveAtOrigin(_ reference: Reference, _ loader: ManifestLoader) async throws -> (
        manifest: ResolvedManifest, name: String?
    ) {
        if reference.originKind == .hub, let known: Digest = await lastKnownImage(reference),
            await dependencies.registry.isAnonymous(reference.byDigest(known))
        {
            do { return (try await fetchPromptly(reference, loader), Self.canonical(reference)) } catch
                where Self.isOutage(error)
            {
                dependencies.logger.warning(
                    "the Hub is unavailable: using the last known version of a public model",
                    metadata: ["reference": "\(reference)", "manifest": "\(known)", "error": "\(error)"])
                let origin = ImageOrigin(reference: reference, provenAt: 0)
                return (try await loader.manifest(known, [origin]), Self.canonical(reference))
            }
        }
        let manifest: ResolvedManifest = try await loader.fetchManifest(reference)
        try await proveDownload(of: manifest)
        // A tenant's store must not decide what the node later takes this name for.
        let isForeign: Bool = loader.requester?.hasOwnStore == true
        return (manifest, Self.canonical(isForeign ? reference.pinned(to: manifest.digest) : reference))
    }

    /// A registry may show manifests to clients that cannot download. The Hub's manifest needs file bytes already.
    package func proveDownload(of manifest: ResolvedManifest) async throws {
        let inline: Set<Digest> = Set(manifest.image.files.filter { $0.data != nil }.map(\.digest))
        let layers: [Descriptor] = manifest.document.layers.filter { $0.size > 0 && !inline.contains($0.digest) }
        if manifest.request.reference.isInRegistry, let largest = layers.max(by: { $0.size < $1.size }) {
            try await dependencies.registry(for: manifest).proveAccess(to: largest, of: manifest.request.reference)
        }
    }

    /// The reference's digest, unless that names the whole artifact from which the reference selects files.
    private func imageDigest(in reference: Reference) async -> Digest? {
        guard let digest = reference.digest, reference.isInRegistry, reference.selection != .all else {
            return reference.digest
        }
        guard let stored = await loader.stored(digest, []) else { return nil }
        return (try? OCIJSON.decode(Manifest.self, from: stored.bytes))?.selectedFrom == nil ? nil : digest
    }

    /// Whether a reference still resolves to this image. It takes a HEAD request, which pull limits do not count.
    package func resolves(_ reference: Reference, to manifest: Digest) async throws -> Bool {
        let named: Digest = try await dependencies.registry.resolve(reference).digest
        if named == manifest { return true }
        return await dependencies.disk.run { [content = dependencies.content] in
            content.parents(of: manifest).contains(named)
        }
    }

    private static func isOutage(_ error: any Error) -> Bool {
        guard let error = error as? RegistryError else { return error is CancellationError }
        return switch error.code {
        case .cancelled, .unreachable, .rateLimited, .serverError, .circuitOpen, .unexpectedStatus, .malformedResponse:
            true
        default: false
        }
    }

    /// The manifest digest of an image on this node, by reference or digest, without asking a registry. Throws
    /// `notFound` when the image is not here.
    package func storedDigest(_ text: String) async throws -> Digest {
        if let whole = Digest(text), table.states[whole] != nil { return whole }
        let digest: Digest?
        if let prefix = DigestPrefix(text) {
            let manifests: [Digest] = table.states.keys.filter(prefix.matches)
            digest = try await only(manifests.isEmpty ? await images(inIndex: prefix.matches) : manifests, text)
        } else {
            let reference = try Reference(text)
            let known: Digest? = await lastKnownImage(reference)
            let named: Digest? = await imageDigest(in: reference)
            if known == nil, let named, table.states[named] == nil {
                digest = try await only(await images(inIndex: { $0 == named }), text)
            } else {
                digest = known ?? named
            }
        }
        guard let digest, table.states[digest] != nil else {
            throw AgentError(
                .notFound,
                "image \(text) is not on this node, is still being pulled, or was unpacked before chunkd ran: "
                    + "chunkctl images lists chunkd's images")
        }
        return digest
    }

    /// The images on this node that were resolved through a matching image index.
    private func images(inIndex matches: @escaping @Sendable (Digest) -> Bool) async -> [Digest] {
        let manifests: [Digest] = Array(table.states.keys)
        return await dependencies.disk.run { [content = dependencies.content] in
            manifests.filter { content.parents(of: $0).contains(where: matches) }
        }
    }

    /// The one image whose digest begins with `text`. Nil when there is none. Throws `conflict` when there are several.
    package func only(_ found: [Digest], _ text: String) async throws(AgentError) -> Digest? {
        guard found.count > 1 else { return found.first }
        let records = await recorder.images()
        let names = found.sorted().prefix(Self.maxCandidates).map { digest in
            digest.short + (records.first { $0.manifest == digest }?.references.first.map { " (\($0))" } ?? "")
        }
        let more = found.count > names.count ? " and \(found.count - names.count) more" : ""
        throw AgentError(
            .conflict,
            "\(text) matches several images: \(names.joined(separator: ", "))\(more). Use a longer digest prefix")
    }

    /// Limit of images that an error names when a digest is ambiguous.
    private static let maxCandidates = 8

    /// The manifest of an image on this node, by reference or digest.
    package func stored(_ text: String) async throws -> ResolvedManifest {
        try await storedManifest(try await storedDigest(text), orIn: try? Reference(text))
    }

    /// The manifest of an image, with the layers that are on this node. `known` is its record, if the caller has it. `fallback` is its
    /// repository if the catalogue has none.
    package func storedManifest(
        _ digest: Digest, _ known: CatalogueImage? = nil, orIn fallback: Reference? = nil
    ) async throws -> ResolvedManifest {
        let record = if let known { known } else { try await dependencies.catalogue.image(digest) }
        var origins: [ImageOrigin] = ImageRecorder.origins(record?.origins ?? [])
        if origins.isEmpty, let fallback { origins = [ImageOrigin(reference: fallback, provenAt: 0)] }
        guard !origins.isEmpty else {
            throw AgentError(.notFound, "the origin of image \(digest) is not known: mount it by its reference")
        }
        return await named(try await loader.manifest(digest, origins)).scoped(to: table.states[digest]?.info)
    }

    /// The manifest of a built image with the names of its blobs. An image keeps those with which it came to this node.
    package func named(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        guard let wished = manifest.image.wishedNames else { return manifest }
        if let known = table.states[manifest.digest] { return manifest.with(names: known.names) }
        return manifest.with(names: await dependencies.gate.names(of: manifest.digest, wished: wished))
    }

    /// The form of a reference in the catalogue: with its tag, its digest, or both.
    package nonisolated static func canonical(_ reference: Reference) -> String { reference.canonical }
}

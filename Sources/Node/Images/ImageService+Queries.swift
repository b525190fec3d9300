import Catalogue
import ChunkModel
import Concurrency
import ControlAPI
import Fetching
import OCISpec

/// Answers questions about images.
extension ImageService {
    package func isMounted(_ digest: Digest) -> Bool { states[digest]?.info.mounted == true }

    /// The manifest digest of an image on this node, by reference or digest, without asking a registry. Throws
    /// `notFound` when the image is not here.
    package func storedDigest(_ text: String) async throws -> Digest {
        let digest: Digest?
        if let prefix = DigestPrefix(text) {
            let manifests: [Digest] = states.keys.filter(prefix.matches)
            digest = try await only(manifests.isEmpty ? await images(inIndex: prefix.matches) : manifests, text)
        } else {
            let reference = try Reference(text)
            let known = await knownManifest(of: Self.canonical(reference))
            if known == nil, let named = reference.digest, states[named] == nil {
                digest = try await only(await images(inIndex: { $0 == named }), text)
            } else {
                digest = known ?? reference.digest
            }
        }
        guard let digest, states[digest] != nil else {
            throw AgentError(.notFound, "image \(text) is not on this node: chunkctl images lists those that are")
        }
        return digest
    }

    /// The images on this node that were resolved through a matching image index.
    private func images(inIndex matches: @escaping @Sendable (Digest) -> Bool) async -> [Digest] {
        let manifests: [Digest] = Array(states.keys)
        return await parts.disk.run { [content = parts.content] in
            manifests.filter { content.parents(of: $0).contains(where: matches) }
        }
    }

    /// The one image whose digest begins with `text`. Nil when there is none. Throws `conflict` when there are several.
    func only(_ found: [Digest], _ text: String) async throws(AgentError) -> Digest? {
        guard found.count > 1 else { return found.first }
        let records = await catalogued()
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
    package func stored(_ text: String) async throws -> ImageManifest {
        let digest = try await storedDigest(text)
        let known = Self.origins(try await parts.catalogue.image(digest)?.origins ?? [])
        if !known.isEmpty { return await named(try await parts.loader.manifest(digest, known)) }
        guard let bare = try? Reference(text) else {
            throw AgentError(
                .notFound, "the origin of image \(digest) is not known: mount it by its reference")
        }
        return await named(try await parts.loader.manifest(digest, [ImageOrigin(reference: bare, provenAt: 0)]))
    }

    /// A blob, or one chunk of it, and the registry that it comes from.
    package struct Target: Sendable {
        package let key: BlobKey
        package let chunk: Int?
        package let registry: String
    }

    /// Finds an image by reference or digest, or a blob or chunk by digest. Throws `notFound` when this node has none.
    package func find(_ text: String) async throws -> (kind: String, targets: [Target]) {
        guard let digest = blob(text), states[digest] == nil else {
            let image = try await stored(text)
            return ("image", image.keys.map { Target(key: $0, chunk: nil, registry: image.reference.registry) })
        }
        let records = try await parts.catalogue.images()
        func registry(of key: BlobKey) -> String {
            let name = records.first { $0.blobs.contains { $0.key == key } }?.repository ?? ""
            return (try? Reference(name))?.registry ?? "unknown"
        }
        let blobs = Set(states.values.flatMap(\.keys)).filter { $0.blob == digest }.sorted { $0.index < $1.index }
        if !blobs.isEmpty { return ("blob", blobs.map { Target(key: $0, chunk: nil, registry: registry(of: $0)) }) }
        let places = try await parts.catalogue.places(of: [digest]).first ?? []
        guard !places.isEmpty else {
            throw AgentError(.notFound, "\(digest) is not an image, blob or chunk of an image on this node")
        }
        return ("chunk", places.map { Target(key: $0.blob, chunk: $0.chunk, registry: registry(of: $0.blob)) })
    }

    /// The digest in `text` if it is whole. Else the digest of the only blob here that begins with `text`, unless an
    /// image's digest does too.
    private func blob(_ text: String) -> Digest? {
        if let digest = Digest(text) { return digest }
        guard let prefix = DigestPrefix(text), !states.keys.contains(where: prefix.matches) else { return nil }
        let found = Set(states.values.flatMap { $0.keys.map(\.blob) }.filter(prefix.matches))
        return found.count == 1 ? found.first : nil
    }

    /// For each of these blobs, the name of an image that has it.
    package func names(of blobs: Set<BlobKey>) async -> [BlobKey: String] {
        if blobs.isEmpty { return [:] }
        let records = await catalogued()
        var out: [BlobKey: String] = [:]
        for digest in states.keys.sorted() {
            for key in states[digest]?.keys ?? [] where blobs.contains(key) && out[key] == nil {
                out[key] = records.first { $0.manifest == digest }?.references.first ?? "\(digest)"
            }
        }
        return out
    }

    /// The blobs of these images, each once.
    package func keys(of images: [Digest]) -> [BlobKey] {
        var out: [BlobKey] = []
        for key in images.flatMap({ states[$0]?.keys ?? [] }) where !out.contains(key) { out.append(key) }
        return out
    }

    /// The form of a reference in the catalogue: with its tag, its digest, or both.
    package static func canonical(_ reference: Reference) -> String {
        if let digest = reference.digest {
            return reference.name + (reference.tag.map { ":" + $0 } ?? "") + "@\(digest)"
        }
        return "\(reference.name):\(reference.tag ?? Reference.defaultTag)"
    }

    /// All images in the catalogue. If it cannot be read, the error is counted and logged, and the result is empty.
    private func catalogued() async -> [CatalogueImage] {
        do throws(CatalogueError) { return try await parts.catalogue.images() } catch {
            noteCatalogueError(error)
            return []
        }
    }

    /// Summaries of the gate's images with data from the catalogue, sorted by manifest digest.
    package func summaries(_ images: [GateProtocol.ImageInfo], quarantined: Set<Digest>) async -> [ImageSummary] {
        let records = await catalogued()
        let byDigest = Dictionary(records.map { ($0.manifest, $0) }, uniquingKeysWith: { first, _ in first })
        return images.sorted { $0.manifest < $1.manifest }.map { info in
            let record = byDigest[info.manifest]
            return ImageSummary(
                manifestDigest: info.manifest, references: record?.references ?? [], mounted: info.mounted,
                tainted: info.tainted, pinned: record?.isPinned ?? false,
                quarantined: info.blobs.contains { quarantined.contains($0.digest) }, mountPath: info.path,
                bootstrapBytes: info.bootstrapSize, blobs: info.blobs.map(Self.summary),
                lastUsedUnixSeconds: record?.lastUsed)
        }
    }

    private static func summary(_ blob: GateProtocol.BlobInfo) -> BlobSummary {
        BlobSummary(
            digest: blob.digest, rawBytes: blob.rawSize, residentBytes: blob.residentBytes,
            chunks: UInt64(blob.chunkCount), residentChunks: UInt64(blob.residentCount), graduated: blob.graduated)
    }
}

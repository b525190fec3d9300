import Access
import AgentTelemetry
import CLinux
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import FetchScheduling
import Fetching
import HTTPTransfer
import ImageState
import Integrity
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient
import Telemetry

/// An image that chunkctl built. Its parts come from the content store, else from peers, else from the registry. Each
/// is verified by a digest that the manifest names.
struct NativeImageKind: ImageKind {
    let manifest: ResolvedManifest
    let image: ChunkdImage
    let dependencies: ImageDependencies
    let access: LayerAccess?

    /// False while another request for the same manifest has joined the image's peers with its own key.
    private var isJoined: Bool {
        manifest.key == nil || manifest.key == dependencies.cluster?.images.key(of: manifest.digest)
    }

    /// The manifest lists the blobs.
    func pull(progress: @escaping PullProgress) -> ResolvedManifest { manifest }

    /// The manifest and the bootstrap, which is verified when it is fetched.
    func documents() async throws -> [File] {
        let file: File = try await download(image.bootstrap.digest, size: image.bootstrap.size) {
            $0
        } from: {
            let file = try File.memory(name: "bootstrap")
            try await PieceFetcher(dependencies.registry(for: manifest)).fetch(image.bootstrap, of: $0, into: file)
            return file
        }
        // The file is sealed after the last write, since a sealed file cannot be written.
        try file.seal(CLINUX_SEAL_WRITE | CLINUX_SEAL_GROW | CLINUX_SEAL_SHRINK | CLINUX_SEAL_SEAL)
        return [try File.sealed(name: "manifest", manifest.bytes), file]
    }

    /// The indexes and seek tables of all blobs are fetched at once.
    func blobs(isNew: Bool) async throws -> [BlobParts] {
        try await Array(zip(image.blobs, manifest.keys)).concurrentMap { try await blob($0.0, $0.1, isNew: isNew) }
    }

    func offerToPeers() {
        dependencies.cluster?.images.offer(image.bootstrap.digest, of: manifest.digest) {
            [gate = dependencies.gate, digest = manifest.digest] in
            try await gate.bootstrapFile(digest)
        }
    }

    func guideReadAhead() {}

    private func blob(_ blob: ChunkdImage.Blob, _ key: BlobKey, isNew: Bool) async throws -> BlobParts {
        // Checksums are enough to write the index of a private layer, and any blob can take that layer's name, by its
        // annotation or its digest. The administrator's repositories are spared a request for all but the easiest case.
        guard isNew, manifest.request.isForTenant || ChunkIndex.count(inFileOf: blob.index.size) == 1 else {
            async let index = index(of: blob, isNew: isNew)
            async let table = seekTable(of: blob)
            return try BlobParts(blob, key: key, of: manifest, index: try await index, seek: try await table)
        }
        let table = Task { try await seekTable(of: blob) }
        defer { table.cancel() }
        @Sendable func parts(_ index: [UInt8]) async throws -> BlobParts {
            let seek = try await withTaskCancellationHandler(
                operation: { try await table.value }, onCancel: table.cancel)
            return try BlobParts(blob, key: key, of: manifest, index: index, seek: seek)
        }
        return try await parts(
            index(of: blob, isNew: true) { try await access?.requireData(of: parts($0), at: $1, for: manifest) })
    }

    private func seekTable(of blob: ChunkdImage.Blob) async throws -> [UInt8]? {
        guard let digest = blob.seekTable else { return nil }
        let size = UInt64(try BlobParts.seekTableSize(blob))
        return try await small(.seek, digest, size: size) { try await seekTable(blob, size: size, $0) }
    }

    /// An index leads to the chunks on this node, and its digest is one of the image's diff IDs. So a manifest that pairs
    /// it with another blob has to supply it.
    /// - Parameter check: for an index from a repository, before it is stored.
    private func index(
        of blob: ChunkdImage.Blob, isNew: Bool, check: @Sendable ([UInt8], Reference) async throws -> Void = { _, _ in }
    ) async throws -> [UInt8] {
        let isKnown: Bool = isNew ? await access?.isKnown(blob.pair, to: manifest.request) == true : true
        let bytes: [UInt8] = try await small(.index, blob.index.digest, size: blob.index.size, mayBeStored: isKnown) {
            let registry = dependencies.registry(for: manifest)
            let index = try await registry.blob(blob.index, of: $0, limit: Limits.maxChunkIndexSize)
            try await check(index, $0)
            return index
        }
        if !isKnown { access?.note(blob.pair) }
        return bytes
    }

    /// Gets a small part, keeps it in the content store, and offers it to peers from there.
    private func small(
        _ kind: ContentStore.Kind, _ digest: Digest, size: UInt64, mayBeStored: Bool = true,
        fromRegistry: @Sendable (Reference) async throws -> [UInt8]
    ) async throws -> [UInt8] {
        if mayBeStored, let bytes = await dependencies.stored(kind, digest, limit: Int(size)) {
            offer(kind, digest)
            return bytes
        }
        let bytes: [UInt8] = try await download(
            digest, size: size, read: { try $0.contents(limit: Int(size)) }, from: fromRegistry)
        try await dependencies.store(kind, digest, bytes)
        offer(kind, digest)
        return bytes
    }

    /// Gets a part from peers, else from the image's repositories, else from peers as a last resort.
    private func download<Part>(
        _ digest: Digest, size: UInt64, read: (File) throws -> Part, from repository: (Reference) async throws -> Part
    ) async throws -> Part {
        func askPeers(isLastResort: Bool) async -> File? {
            guard isJoined else { return nil }
            return await dependencies.cluster?.images.fetchPart(
                digest, size: size, of: manifest.digest, isLastResort: isLastResort)
        }
        if let file = await askPeers(isLastResort: false) { return try read(file) }
        do {
            let part: Part = try await manifest.origins.asking(repository)
            dependencies.metrics.imageParts["registry"].increment(by: size)
            return part
        } catch {
            guard let file = await askPeers(isLastResort: true) else { throw error }
            return try read(file)
        }
    }

    /// Offers a part to peers. The file is hashed before each answer: if it were damaged, peers would distrust this
    /// node, and this node could not tell why.
    private func offer(_ kind: ContentStore.Kind, _ digest: Digest) {
        guard isJoined else { return }
        dependencies.cluster?.images.offer(digest, of: manifest.digest) {
            [content = dependencies.content, disk = dependencies.disk] in
            try await disk.run {
                guard let bytes = content.verified(kind, digest, limit: Limits.maxChunkIndexSize) else {
                    throw AgentError(.image, "\(kind.rawValue) \(digest) is missing or damaged on disk")
                }
                return try File.sealed(name: kind.rawValue, bytes)
            }
        }
    }

    /// The seek table at the end of a stored blob, checked by the digest that the manifest has for it.
    private func seekTable(
        _ blob: ChunkdImage.Blob, size: UInt64, _ reference: Reference
    ) async throws -> [UInt8] {
        let total = blob.descriptor.size
        var found = ""
        // After wrong bytes, the table is requested once more, past mirrors and caches. Whole blobs are treated the
        // same way.
        for bypassingCaches in [false, true] {
            let bytes: [UInt8] = try await dependencies.registry(for: manifest)
                .blob(blob.descriptor, range: total - size..<total, of: reference, bypassingCaches: bypassingCaches)
            let digest = SHA256.hash(bytes)
            if digest == blob.seekTable { return bytes }
            found = digest.hex
        }
        throw AgentError(
            .image,
            "seek table of blob \(blob.descriptor.digest) hashes to \(found), expected \(blob.seekTable?.hex ?? "none")"
        )
    }
}

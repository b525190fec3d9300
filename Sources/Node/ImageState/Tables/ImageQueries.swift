import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import ImageFormat
import LinuxSystem
import OCISpec

/// Answers questions about images, and changes nothing.
@ImageActor
package struct ImageQueries {
    package let dependencies: ImageDependencies
    package let table: ImageTable
    package let recorder: ImageRecorder
    package let resolver: ImageResolver

    package nonisolated init(
        dependencies: ImageDependencies, table: ImageTable, recorder: ImageRecorder, resolver: ImageResolver
    ) {
        self.dependencies = dependencies
        self.table = table
        self.recorder = recorder
        self.resolver = resolver
    }

    /// A blob, or one chunk of it, and the registry that it comes from.
    package struct Target: Sendable {
        package let key: BlobKey
        package let chunk: Int?
        package let registry: String
    }

    /// Finds an image by reference or digest, or a blob or chunk by digest. Throws `notFound` when this node has none.
    package func find(_ text: String) async throws -> (kind: String, targets: [Target]) {
        guard let digest = blob(text), table.states[digest] == nil else {
            let image = try await resolver.stored(text)
            return ("image", image.keys.map { Target(key: $0, chunk: nil, registry: image.reference.registry) })
        }
        let records = try await dependencies.catalogue.images()
        func registry(of key: BlobKey) -> String {
            let name = records.first { $0.blobs.contains { $0.key == key } }?.repository ?? ""
            return (try? Reference(name))?.registry ?? "unknown"
        }
        let blobs = Set(table.states.values.flatMap(\.keys)).filter { $0.blob == digest }.sorted { $0.index < $1.index }
        if !blobs.isEmpty { return ("blob", blobs.map { Target(key: $0, chunk: nil, registry: registry(of: $0)) }) }
        let locations = try await dependencies.catalogue.locations(of: [digest]).first ?? []
        guard !locations.isEmpty else {
            throw AgentError(
                .notFound,
                "\(digest) is not an image, blob or chunk on this node, or containerd unpacked it before chunkd ran")
        }
        return ("chunk", locations.map { Target(key: $0.blob, chunk: $0.chunk, registry: registry(of: $0.blob)) })
    }

    /// The digest in `text` if it is whole. Else the digest of the only blob here that begins with `text`, unless an
    /// image's digest does too.
    private func blob(_ text: String) -> Digest? {
        if let digest = Digest(text) { return digest }
        guard let prefix = DigestPrefix(text), !table.states.keys.contains(where: prefix.matches) else { return nil }
        let found = Set(table.states.values.flatMap { $0.keys.map(\.blob) }.filter(prefix.matches))
        return found.count == 1 ? found.first : nil
    }

    /// For each of these blobs, the name of an image that has it.
    package func names(of blobs: Set<BlobKey>) async -> [BlobKey: String] {
        if blobs.isEmpty { return [:] }
        let records = await recorder.images()
        var out: [BlobKey: String] = [:]
        for digest in table.states.keys.sorted() {
            for key in table.states[digest]?.keys ?? [] where blobs.contains(key) && out[key] == nil {
                out[key] = records.first { $0.manifest == digest }?.references.first ?? "\(digest)"
            }
        }
        return out
    }

    /// Summaries of the gate's images with data from the catalogue, sorted by manifest digest.
    package func summaries(_ images: [GateProtocol.ImageInfo], quarantined: Set<Digest>) async -> [ImageSummary] {
        let records = await recorder.images()
        let byDigest = Dictionary(records.map { ($0.manifest, $0) }, uniquingKeysWith: { first, _ in first })
        var unfinished: Set<Digest> = []
        for info in images where await hasOnlyLowerLayers(info) { unfinished.insert(info.manifest) }
        return images.sorted { $0.manifest < $1.manifest }.map { info in
            let record = byDigest[info.manifest]
            var summary = ImageSummary(
                manifestDigest: info.manifest, references: record?.references ?? [], mounted: info.mounted,
                tainted: info.tainted, pinned: record?.isPinned ?? false,
                quarantined: info.blobs.contains { quarantined.contains($0.digest) }, mountPath: info.path,
                bootstrapBytes: info.bootstrapSize, blobs: info.blobs.map(Self.summary),
                lastUsedUnixSeconds: record?.lastUsed)
            if unfinished.contains(info.manifest) { summary.lowerLayersOnly = true }
            return summary
        }
    }

    /// Whether containerd lacks the upper layers of an image that is here only for it.
    /// - Parameter info: it may be newer than the table.
    package func hasOnlyLowerLayers(_ info: GateProtocol.ImageInfo) async -> Bool {
        guard info.isPartial, !info.isPendingPull else { return info.isPartial }
        if let known = table.states[info.manifest], !table.status(of: info.manifest).isListed,
            known.names == info.blobs.map(\.digest)
        {
            return known.lacksUpperLayers
        }
        // A manifest that the disk has lost comes from the registry, for which no listing should wait.
        let manifest = try? await withTimeout(Self.manifestTimeout) { [resolver] in
            try await resolver.storedManifest(info.manifest)
        }
        return manifest?.lacksUpperLayers(in: info) ?? false
    }

    private static let manifestTimeout: Duration = .seconds(2)

    private static func summary(_ blob: GateProtocol.BlobInfo) -> BlobSummary {
        BlobSummary(
            digest: blob.digest, rawBytes: blob.rawSize, residentBytes: blob.residentBytes,
            chunks: UInt64(blob.chunkCount), residentChunks: UInt64(blob.residentCount), fullyCached: blob.fullyCached)
    }

    /// Limit of inodes that are looked at for a name.
    private nonisolated static let maxInodes = 1 << 20

    /// The path of a file that has data in a chunk; nil when none has, or when that cannot be found out.
    package func file(in chunk: Int, of key: BlobKey) async -> String? {
        // A layer has no file system until containerd takes it.
        guard let image = table.states.images(with: key).first(where: { table.status(of: $0).role != .pulling }),
            let state = table.states[image]
        else { return nil }
        // A retained image has only a placeholder.
        let usesLayer: Bool = state.info.bootstrapSize < Limits.blockSize
        guard let device = usesLayer ? 1 : state.keys.firstIndex(of: key).map({ $0 + 1 }),
            let index = try? await chunkIndex(of: key), chunk < index.count,
            let bootstrap = try? await dependencies.gate.bootstrapFile(usesLayer ? key.blob : image)
        else { return nil }
        let hidden: Int = usesLayer ? LayerTree.directoryName.utf8.count + 1 : 0
        let wanted = index[chunk].range
        return await dependencies.disk.run {
            guard let bytes = try? bootstrap.contents(limit: Limits.maxBootstrapSize) else { return nil }
            let found = bytes.withUnsafeBytes { raw in
                try? DataFinder.find(raw, devices: [device], maxInodes: Self.maxInodes) { _, range in
                    range.overlaps(wanted) ? max(range.lowerBound, wanted.lowerBound) : nil
                }
            }
            return found?[device].map { "/" + String(decoding: $0.path.dropFirst(hidden), as: UTF8.self) }
        }
    }

    private func chunkIndex(of key: BlobKey) async throws -> ChunkIndex? {
        if let bytes = await dependencies.stored(.index, key.index, limit: Limits.maxChunkIndexSize) {
            return try ChunkIndex(caibx: bytes)
        }
        // chunkgate has those of OCI images.
        guard let file = try await dependencies.gate.layerIndex(key.blob) else { return nil }
        return try await dependencies.disk.run {
            try ChunkIndex(caibx: try file.contents(limit: Limits.maxChunkIndexSize))
        }
    }
}

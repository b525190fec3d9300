import ChartPrograms
import ChunkCore
import Containerd
import OCISpec
import RegistryClient

/// Adds the layers that a lazy pull skipped to containerd's content store, where exports, pushes and scanners read them.
struct LayerImporter: Sendable {
    /// An index or manifest, with all its names in containerd.
    struct Image: Sendable {
        let target: Digest
        let names: [String]

        var name: String { names.first { Digest($0) == nil } ?? target.short }

        var isOfHelmTest: Bool { names.contains { $0.hasPrefix(TestImage.repository + "@") } }

        func isSelected(by selector: ImageSelector) -> Bool {
            names.contains { selector.matches(name: $0, target: target) }
        }
    }

    private typealias Labels = [String: [String: String]]

    /// Bytes per request to a registry, and so in memory.
    private static let pieceBytes: UInt64 = 16 << 20
    /// Limit of indexes within indexes.
    private static let maxDepth = 4
    private static let referenceLabel = "containerd.io/gc.ref.content."

    let containerd: ContainerdClient

    /// Without selectors, all images except those of `helm test`, whose registry ends with the test.
    func images(_ selectors: [ImageSelector]?) async throws -> [Image] {
        let all = Dictionary(grouping: try await containerd.images(), by: \.target.digest).compactMap {
            target, records in
            Digest(target).map { Image(target: $0, names: records.map(\.name).sorted()) }
        }
        return all.filter { selectors?.contains(where: $0.isSelected) ?? !$0.isOfHelmTest }.sorted { $0.name < $1.name }
    }

    /// Downloads what the images lack, and returns one message for each image that stays incomplete.
    /// - Parameter report: gets a line before each download.
    func complete(_ images: [Image], from origins: LayerOrigins, report: (String) -> Void) async throws -> [String] {
        var labels = Dictionary(try await containerd.blobs().map { ($0.digest, $0.labels) }) { first, _ in first }
        var failures: [String] = []
        for image in images {
            do { try await complete(image, &labels, origins, report) } catch {
                try Task.checkCancellation()
                failures.append("\(image.name): \(ToolError(error).message)")
            }
        }
        return failures
    }

    private func complete(
        _ image: Image, _ labels: inout Labels, _ origins: LayerOrigins, _ report: (String) -> Void
    ) async throws {
        for (digest, manifest) in try await manifests(of: image.target, labels, depth: 0) {
            let own = labels["\(digest)"] ?? [:]
            let kept = Set(own.filter { $0.key.hasPrefix(Self.referenceLabel) }.values)
            for (index, layer) in manifest.layers.enumerated() where !Self.isForeign(layer) {
                // Only the manifest keeps a layer from the garbage collector, so both go together. With
                // `discard_unpacked_layers`, the pull has left this label out.
                if !kept.contains("\(layer.digest)") {
                    try await containerd.label("\(digest)", "\(Self.referenceLabel)l.\(index)", "\(layer.digest)")
                }
                guard labels["\(layer.digest)"] == nil else { continue }
                report("\(image.name): downloading layer \(layer.digest.short), \(Table.bytes(layer.size))")
                let pulled = image.names.compactMap { try? Reference($0).byDigest(digest) }.filter { reference in
                    own[Self.sourceLabel(reference)]?.split(separator: ",").contains(reference.repository[...]) == true
                }
                try await fetch(layer, of: pulled + pulls(of: layer), from: origins)
                labels["\(layer.digest)"] = [:]
            }
        }
    }

    /// The manifests below `digest` that the node has pulled. Of an index, these are the platforms that were unpacked.
    private func manifests(of digest: Digest, _ labels: Labels, depth: Int) async throws -> [(Digest, Manifest)] {
        guard labels["\(digest)"] != nil, depth <= Self.maxDepth else { return [] }
        let bytes = try await containerd.read("\(digest)", limit: ImageLinks.maxBytes)
        // chunkd pulls only what it can parse, so containerd has downloaded any other image itself.
        switch try? OCIJSON.document(bytes, mediaType: nil).document {
        case .manifest(let manifest):
            let config = labels["\(manifest.config.digest)"] ?? [:]
            let isUnpacked = config.keys.contains { $0.hasPrefix(ContainerdImage.snapshotLabel) }
            return depth == 0 || isUnpacked ? [(digest, manifest)] : []
        case .index(let index):
            var found: [(Digest, Manifest)] = []
            for child in Set(index.manifests.map(\.digest)).sorted() {
                found += try await manifests(of: child, labels, depth: depth + 1)
            }
            return found
        case nil: return []
        }
    }

    /// The images that brought a layer to chunkd's snapshotter. They are its only trace after `docker tag` or `commit`.
    private func pulls(of layer: Descriptor) async -> [Reference] {
        let prefix = "containerd.io/snapshot/cri."
        let snapshots = (try? await containerd.snapshots(of: "chunkd")) ?? []
        return snapshots.filter { $0.labels[prefix + "layer-digest"] == "\(layer.digest)" }.compactMap { snapshot in
            guard let manifest = Digest(snapshot.labels[prefix + "manifest-digest"] ?? "") else { return nil }
            return try? Reference(snapshot.labels[prefix + "image-ref"] ?? "").byDigest(manifest)
        }
    }

    private func fetch(_ layer: Descriptor, of images: [Reference], from origins: LayerOrigins) async throws {
        var failure: RegistryError?
        var tried: Set<String> = []
        for image in images where tried.insert(image.name).inserted {
            do {
                return try await origins.first(of: image) { registry, reference in
                    // With this label, a push to the same registry mounts the layer instead of uploading it.
                    let labels = [Self.sourceLabel(image): image.repository]
                    try await copy(layer, of: reference, from: registry, labels: labels)
                }
            } catch let error as RegistryError { failure = failure ?? error }
        }
        let reason = failure?.message ?? "containerd has no record of its registry; pull the image again"
        throw ToolError(failure?.reason ?? "notFound", "cannot download layer \(layer.digest.short): \(reason)")
    }

    private func copy(
        _ layer: Descriptor, of reference: Reference, from registry: RegistryClient, labels: [String: String]
    ) async throws {
        do {
            try await containerd.write("\(layer.digest)", size: layer.size, labels: labels) { offset in
                let range = offset..<offset + min(Self.pieceBytes, layer.size - offset)
                return try await registry.blob(layer, range: range, of: reference, bypassingCaches: false)
            }
        } catch let error as RPCError where error.code == .failedPrecondition {
            throw RegistryError(.digestMismatch, "\(reference.name) sent corrupt data: \(error.message)")
        }
    }

    /// The label in which containerd lists the repositories that a blob came from. It leaves out the port.
    private static func sourceLabel(_ reference: Reference) -> String {
        let registry = reference.registry
        let host =
            registry.hasPrefix("[") ? registry.dropFirst().prefix { $0 != "]" } : registry.prefix { $0 != ":" }
        return "containerd.io/distribution.source.\(host)"
    }

    /// Registries need not have these, and exports and pushes skip them.
    private static func isForeign(_ layer: Descriptor) -> Bool {
        [MediaTypes.ociLayerForeignPrefix, MediaTypes.dockerLayerForeign].contains { layer.mediaType.hasPrefix($0) }
    }
}

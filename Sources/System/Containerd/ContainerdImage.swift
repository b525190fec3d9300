internal import Foundation

/// One name of an image in containerd, and what the node has of it.
package struct ContainerdImage: Sendable, Equatable {
    package var name: String
    /// The digest that the name refers to: an index or a manifest.
    package var target: String
    /// The digests of the manifest for this node's platform, of its config, and of its layers, lowest first.
    package var manifest: String
    package var config: String
    package var layers: [String]
    /// The layers that are not in the content store.
    package var missingLayers: [String]
    /// The top snapshot in each snapshotter that has unpacked the image.
    package var snapshots: [String: String]
    /// The repositories that `target` was pulled from, as `HOST/PATH` without a port.
    package var sources: Set<String> = []

    /// Whether containers of the image can be created on overlayfs without a pull.
    package var worksOnOverlayfs: Bool { missingLayers.isEmpty || snapshots["overlayfs"] != nil }

    /// The start of the label by which a config keeps its top snapshot. The snapshotter's name follows.
    package static let snapshotLabel = "containerd.io/gc.ref.snapshot."
    /// The start of the label that lists a blob's repositories. The registry's host follows.
    package static let sourceLabel = "containerd.io/distribution.source."
}

/// The part of an index or a manifest that leads to an image's blobs.
package struct ImageLinks: Decodable, Sendable {
    package struct Link: Decodable, Sendable {
        struct Platform: Decodable { let architecture: String? }
        let digest: String
        let platform: Platform?
    }

    /// containerd's own limit of a manifest, with room for the framing.
    package static let maxBytes = 5 << 20
    /// Limit of indexes within indexes.
    static let maxDepth = 4

    let manifests: [Link]?
    let config: Link?
    let layers: [Link]?

    package init?(json: [UInt8]) {
        guard json.count <= Self.maxBytes, let links = try? JSONDecoder().decode(Self.self, from: Data(json)) else {
            return nil
        }
        self = links
    }
}

extension ContainerdClient {
    #if arch(arm64)
        private static let architecture = "arm64"
    #else
        private static let architecture = "amd64"
    #endif

    /// All images, sorted by name. Those whose manifest is gone are left out.
    /// - Parameter isWanted: asked for the target of each.
    package func storedImages(where isWanted: (String) -> Bool = { _ in true }) async throws -> [ContainerdImage] {
        // An image's record is made last, so its blobs are in the later list.
        let images = try await images().filter { isWanted($0.target.digest) }
        let labels = Dictionary(try await blobs().map { ($0.digest, $0.labels) }) { first, _ in first }
        var found: [ContainerdImage] = []
        for (target, names) in Dictionary(grouping: images, by: \.target.digest) {
            let variants = try await variants(of: target, labels: labels, depth: 0)
            guard var image = variants.first(where: { !$0.snapshots.isEmpty }) ?? variants.first else { continue }
            image.target = target
            for (key, paths) in labels[target] ?? [:] where key.hasPrefix(ContainerdImage.sourceLabel) {
                let host: Substring = key.dropFirst(ContainerdImage.sourceLabel.count)
                image.sources.formUnion(paths.split(separator: ",").map { "\(host)/\($0)" })
            }
            for record in names {
                image.name = record.name
                found.append(image)
            }
        }
        return found.sorted { $0.name < $1.name }
    }

    private func variants(
        of digest: String, labels: [String: [String: String]], depth: Int
    ) async throws -> [ContainerdImage] {
        guard labels[digest] != nil, depth <= ImageLinks.maxDepth else { return [] }
        let links: ImageLinks?
        do {
            links = ImageLinks(json: try await read(digest, limit: ImageLinks.maxBytes))
        } catch let error as RPCError where [.notFound, .resourceExhausted].contains(error.code) { return [] }
        guard let config = links?.config?.digest else {
            var found: [ContainerdImage] = []
            for link in links?.manifests ?? [] where [nil, Self.architecture].contains(link.platform?.architecture) {
                found += try await variants(of: link.digest, labels: labels, depth: depth + 1)
            }
            return found
        }
        let layers = links?.layers?.map(\.digest) ?? []
        var snapshots: [String: String] = [:]
        for (key, top) in labels[config] ?? [:] where key.hasPrefix(ContainerdImage.snapshotLabel) {
            snapshots[String(key.dropFirst(ContainerdImage.snapshotLabel.count))] = top
        }
        return [
            ContainerdImage(
                name: "", target: digest, manifest: digest, config: config, layers: layers,
                missingLayers: layers.filter { labels[$0] == nil }, snapshots: snapshots)
        ]
    }

    /// The names of the images with these configs that the kubelet can pull again, by config. An image is left out if it was
    /// not pulled from a registry, or is pinned, under any of its names.
    package func replaceableImages(among configs: Set<String>) async throws -> [String: [String]] {
        let pinned = Set(try await images().filter { $0.labels["io.cri-containerd.pinned"] == "pinned" }.map(\.name))
        return Dictionary(grouping: try await storedImages().filter { configs.contains($0.config) }, by: \.config)
            .filter { $0.value.allSatisfy { !$0.sources.isEmpty && !pinned.contains($0.name) } }
            .mapValues { $0.map(\.name) }
    }

    /// Removes the records of images that only chunksnap can serve, so that the kubelet pulls them again. Containers keep
    /// their files. It works without chunksnap too, and can be repeated.
    /// - Parameter isWanted: asked for each name. The kubelet finds an image by any of its names, so answer alike for all.
    /// - Returns: the removed names.
    @discardableResult
    package func forget(where isWanted: (ContainerdImage) -> Bool = { _ in true }) async throws -> [String] {
        let names = try await storedImages()
            .filter { $0.snapshots["chunkd"] != nil && !$0.worksOnOverlayfs && isWanted($0) }.map(\.name)
        for name in names { try await removeImage(name) }
        return names
    }
}

import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec

/// Kubernetes names an image by the digest of its index or its config. containerd tells a snapshotter neither.
extension ImageService {
    /// Keeps the indexes through which containerd has just found this manifest, so that they name it after a restart.
    package func recordIndexes(of manifest: Digest) async {
        let indexes: [Digest] = pulls.documents.indexes(of: manifest)
        guard !indexes.isEmpty else { return }
        await dependencies.disk.run { [content = dependencies.content] in
            // A name for diagnostics must not fail a pull.
            for index in indexes {
                tolerating("cannot record an image index") { try content.addParent(index, of: manifest) }
            }
        }
    }

    /// The manifest for which the digest in `text` stands, if chunkd has that image or has left it to containerd.
    /// The registry is asked only for an index that the node does not know.
    @ImageActor
    package func manifest(aliased text: String) async -> Digest? {
        let reference: Reference? = Digest(text) == nil ? try? Reference(text) : nil
        guard let digest = Digest(text) ?? reference?.digest, reference?.isHub != true else { return nil }
        func isKnown(_ manifest: Digest) -> Bool {
            table.states[manifest] != nil || dependencies.reports.leftToContainerd("\(manifest)") != nil
        }
        if isKnown(digest) { return digest }
        let entries: [Digest]? = try? await withTimeout(ImageResolver.resolveTimeout) {
            await self.pulls.documents.entries(ofIndex: digest, download: reference)
        }
        if let listed = entries?.first(where: isKnown) { return listed }
        let manifests: [Digest] = table.states.keys.sorted()
        return await dependencies.disk.run { [content = dependencies.content] in
            manifests.first { content.listing(of: $0)?.files.contains(.config(digest)) == true }
        }
    }
}

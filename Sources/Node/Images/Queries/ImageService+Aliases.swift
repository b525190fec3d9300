import ChunkCore
import Concurrency
import ControlAPI
import ImageState
import LinuxSystem
import OCISpec
import RegistryClient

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

    /// The manifest for which `text` stands, if chunkd has that image or has left it to containerd.
    /// The registry is asked only for a tag or an index that the node does not know.
    @ImageActor
    package func manifest(aliased text: String) async -> Digest? {
        let reference: Reference? = Digest(text) == nil ? try? Reference(text) : nil
        var named: Digest? = Digest(text) ?? reference?.digest
        if named == nil, let reference, reference.isInRegistry { named = await self.digest(ofTag: reference) }
        guard let digest: Digest = named, reference?.isInRegistry != false else { return nil }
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

    /// The image on this holder that other nodes have used under this reference. Nothing verifies their names, so no
    /// mount or pull may depend on this. Throws `conflict` if a tag has stood for several.
    @ImageActor
    package func manifest(offeredAs text: String) throws(AgentError) -> Digest? {
        guard let name: String = (try? Reference(text))?.canonical else { return nil }
        let names: [Digest: [String]] = retention?.names() ?? [:]
        let found: [Digest] = names.filter { table.states[$0.key] != nil && $0.value.contains(name) }.keys.sorted()
        guard found.count > 1 else { return found.first }
        throw AgentError(
            .conflict,
            "\(text) has stood for \(found.count) retained images: name one by its digest, such as \(found[0].short). "
                + "chunkctl images lists them")
    }

    /// chunkgate gives containerd a retained image without a request to this agent, which so never learns the tag.
    @ImageActor
    private func digest(ofTag reference: Reference) async -> Digest? {
        let running: [Digest] = table.states.keys.filter {
            table.isMounted($0) && table.states[$0]?.repository?.name == reference.name
        }
        guard !running.isEmpty else { return nil }
        let names: [Digest: [String]] = retention?.names() ?? [:]
        let offered: [Digest] = running.filter { names[$0]?.contains(reference.canonical) == true }
        if offered.count == 1 { return offered[0] }
        return try? await withTimeout(ImageResolver.resolveTimeout) { [registry = dependencies.registry] in
            try await registry.resolve(reference).digest
        }
    }
}

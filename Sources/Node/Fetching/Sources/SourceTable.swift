import ChunkModel
import ChunkResolution
import OCISpec

/// The sources outside this node. It numbers them for the scheduler, and maps the scheduler's choice back to a
/// `ChunkSource`, a repository and a name.
package struct SourceTable: Sendable {
    /// Nil when this node has no peers.
    let peers: (any PeerFetcher)?
    private let registries: any ChunkSource
    private var stores: [Origin: (name: String, source: any ChunkSource)] = [:]
    private var repositories: RepositoryTable = RepositoryTable()
    /// Further repositories that have a stored blob, by its digest.
    var layerSources: [Digest: [Reference]] = [:]

    /// - Parameter stores: sources that are asked before registries, in this order.
    package init(
        registries: any ChunkSource, stores: [(name: String, source: any ChunkSource)], peers: (any PeerFetcher)?
    ) {
        self.registries = registries
        self.peers = peers
        for store in stores { self.stores[repositories.addStore(store.name)] = store }
    }

    private var storeOrigins: [Origin] { stores.keys.sorted { $0.repository < $1.repository } }
    package var storeNames: [String] { storeOrigins.compactMap { stores[$0]?.name } }

    subscript(source: FetchSource) -> (any ChunkSource)? {
        source.peer == nil ? source.origin.flatMap { stores[$0]?.source } ?? registries : peers
    }

    /// The name of a source for people.
    func name(of source: FetchSource, _ blob: BlobBook.Entry) -> String {
        switch source {
        case .local: "disk"
        case .peer(let name, _): "peer/\(name)"
        case .registry(let origin):
            stores[origin]?.name ?? "registry/\(reference(of: source, blob)?.registry ?? "unknown")"
        }
    }

    /// The repository that a source stands for. For other sources it is the best one of the blob.
    func reference(of source: FetchSource, _ blob: BlobBook.Entry) -> Reference? {
        source.origin.flatMap { repositories[$0] } ?? blob.description?.reference
    }

    /// The stores, then all repositories that name the blob.
    func origins(of blob: BlobBook.Entry) -> [BlobOrigin] {
        storeOrigins.map { BlobOrigin($0, isStore: true) } + blob.origins
    }

    /// Adds an image and its repositories to a blob. It replaces an earlier description from the same manifest.
    mutating func add(_ description: BlobDescription, isMounted: Bool, to blob: inout BlobBook.Entry) {
        let own = blob.origins { $0 == description.stored.digest }
        let taken = blob.origins { $0 != description.stored.digest }
        let origins = description.origins.map {
            (repositories.origin(of: $0.reference, own: own, taken: taken), $0.isProven)
        }
        blob.images.removeAll { $0.manifest == description.manifest }
        blob.images.append(.init(isMounted: isMounted, origins: origins, given: description))
        addLayerSources(to: &blob)
    }

    /// Adds the repositories that are known to have the same stored blob. They count as unconfirmed, so they are asked
    /// only when the image's own repositories fail. Returns whether one was new.
    @discardableResult
    mutating func addLayerSources(to blob: inout BlobBook.Entry) -> Bool {
        var isNew: Bool = false
        for (number, image) in blob.images.enumerated() {
            let stored: Digest = image.given.stored.digest
            for reference in layerSources[stored] ?? [] {
                let origin: Origin = repositories.origin(
                    of: reference, own: blob.origins { $0 == stored }, taken: blob.origins { $0 != stored })
                guard !blob.images[number].origins.contains(where: { $0.origin == origin }) else { continue }
                blob.images[number].origins.append((origin, false))
                isNew = true
            }
        }
        return isNew
    }
}

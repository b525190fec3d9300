import ChunkCore
import FetchScheduling
import OCISpec

/// The sources outside this node. It numbers them for the scheduler, and maps the scheduler's choice back to a
/// `ChunkSource`, a repository and a name.
package struct SourceTable: Sendable {
    /// Nil when this node has no peers.
    let peers: (any PeerFetcher)?
    private let registries: any ChunkSource
    private var stores: [Origin: (name: String, source: any ChunkSource)] = [:]
    private(set) var repositories = RepositoryTable()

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
    func name(of source: FetchSource, _ blob: FetchBlobTable.Entry) -> String {
        switch source {
        case .local: "disk"
        case .peer(let name, _): "peer/\(name)"
        case .registry(let origin):
            stores[origin]?.name ?? "registry/\(reference(of: source, blob)?.registry ?? "unknown")"
        }
    }

    /// The repository that a source stands for. For other sources it is the best one of the blob.
    func reference(of source: FetchSource, _ blob: FetchBlobTable.Entry) -> Reference? {
        source.origin.flatMap { repositories[$0] } ?? blob.description?.reference
    }

    /// The stores, then all repositories that have the blob, each with the description of the blob there.
    func origins(of blob: FetchBlobTable.Entry) -> [(origin: BlobOrigin, description: BlobDescription)] {
        guard let description = blob.description else { return [] }
        return storeOrigins.map { (BlobOrigin($0, isStore: true), description) } + blob.images.sources
    }

    /// Registers a blob's layout and origins with the scheduler. Returns whether the origins are new to it.
    func updateOrigins(of blob: inout FetchBlobTable.Entry, in scheduler: inout FetchScheduler) -> Bool {
        blob.hasStaleOrigins = false
        let found = origins(of: blob)
        blob.knownDescriptions = found.reduce(into: [:]) { $0[$1.origin.origin] = $1.description }
        guard let layout = blob.description?.layout else { return false }
        scheduler.layoutsByOrigin[blob.id] = blob.knownDescriptions.mapValues(\.layout)
        let current = found.map(\.origin)
        guard !scheduler.isRegistered(blob.id) || current != blob.knownOrigins else { return false }
        blob.knownOrigins = current
        scheduler.register(blob.id, layout, from: current)
        return true
    }

    /// Adds an image and its repositories to a blob. It replaces an earlier description from the same manifest.
    mutating func add(_ description: BlobDescription, isMounted: Bool, to blob: inout FetchBlobTable.Entry) {
        let named = description.origins.map {
            BlobImages.Repository(
                origin: repositories.origin(of: $0.reference, storing: description.stored.digest, among: blob.images),
                isProven: $0.isProven)
        }
        blob.images.add(.init(isMounted: isMounted, repositories: named, given: description))
    }

    /// Adds repositories that are known to have stored blobs, given by their digests, the most recent first. They count
    /// as unconfirmed, so they are asked only when the image's own repositories fail. Returns whether one was new.
    mutating func add(layerSources: [Digest: [Reference]], to blob: inout FetchBlobTable.Entry) -> Bool {
        var isNew: Bool = false
        for stored in blob.images.storedDigests {
            for reference in (layerSources[stored] ?? []).reversed() {
                let origin = repositories.origin(of: reference, storing: stored, among: blob.images)
                if blob.images.addFallback(origin, for: stored) { isNew = true }
            }
        }
        return isNew
    }

    /// Replaces the repositories from which containerd has pulled a blob. Returns whether they have changed.
    mutating func set(_ pulled: [PulledBlob], of blob: inout FetchBlobTable.Entry) -> Bool {
        guard pulled != blob.images.pulls.map(\.blob) else { return false }
        blob.images.pulls = []
        for each in pulled {
            let origin: Origin = repositories.origin(
                of: each.repository, storing: each.stored.digest, among: blob.images)
            blob.images.pulls.append(BlobImages.Pull(origin: origin, blob: each))
        }
        return true
    }

    /// Forgets the repositories that no blob names, once there may be many, and returns them.
    mutating func sweep(_ blobTable: inout FetchBlobTable) -> [Origin] {
        guard repositories.isSweepDue else { return [] }
        var used: Set<Origin> = []
        for id in blobTable.ids {
            used.formUnion(blobTable[id].images.pruneOrigins())
            used.formUnion(blobTable[id].knownOrigins.map(\.origin))
        }
        return repositories.keep(only: used)
    }
}

import ChunkCore
import LinuxSystem

/// The OCI images that containerd has pulled, and the layers of which it has snapshots. A value.
///
/// A snapshot keeps its layer on the disk. A pull keeps nothing once it has ended: it only tells chunkd where the layers
/// can be fetched. It therefore stays while containerd has its last layer, or a layer that no other pull lists.
struct PullTable {
    struct Layer: Equatable {
        let chain: Digest
        let diffID: Digest
    }

    /// By manifest: the layers that the image may use, lowest first.
    private var pulls: [Digest: [Layer]] = [:]
    /// By chain ID: the manifests that list it, and its file systems.
    private var listers: [Digest: Set<Digest>] = [:]
    private var snapshots: [Digest: Set<Digest>] = [:]
    /// The pulls that containerd has not finished, and when they count as abandoned.
    private var pending: [Digest: Monotonic] = [:]

    var count: Int { pulls.count }
    var manifests: [Digest] { Array(pulls.keys) }
    /// The layers that must stay although they may have no snapshot yet.
    var pendingLayers: Set<Digest> { Set(pending.keys.flatMap { pulls[$0] ?? [] }.map(\.diffID)) }

    subscript(manifest: Digest) -> [Layer]? { pulls[manifest] }
    func manifests(listing chain: Digest) -> Set<Digest> { listers[chain] ?? [] }
    /// It searches all pulls.
    func lists(_ diffID: Digest) -> Bool { pulls.values.joined().contains { $0.diffID == diffID } }
    func fileSystems(of chain: Digest) -> Set<Digest> { snapshots[chain] ?? [] }
    /// It searches, so it is only for a file system whose own record is lost.
    func chain(ofFileSystem image: Digest) -> Digest? { snapshots.first { $0.value.contains(image) }?.key }
    func isPending(_ manifest: Digest) -> Bool { pending[manifest] != nil }
    func hasLastLayer(_ manifest: Digest) -> Bool { pulls[manifest]?.last.flatMap { snapshots[$0.chain] } != nil }

    /// Whether containerd has yet to take the last layer of a pending pull.
    func isUnfinished(_ manifest: Digest) -> Bool { isPending(manifest) && !hasLastLayer(manifest) }

    /// The layers that containerd has of an image, or is about to get; nil if there is no such pull.
    func layersInUse(of manifest: Digest) -> [Layer]? {
        pulls[manifest]?.filter { isPending(manifest) || snapshots[$0.chain] != nil }
    }

    func isNeeded(_ manifest: Digest) -> Bool {
        isPending(manifest) || hasLastLayer(manifest)
            || layersInUse(of: manifest)?.contains { listers[$0.chain]?.count == 1 } == true
    }

    /// The pending pulls that containerd has finished or abandoned.
    func ended(at now: Monotonic) -> [Digest] { pending.filter { $0.value < now || hasLastLayer($0.key) }.map(\.key) }

    mutating func begin(_ manifest: Digest, _ layers: [Layer], until end: Monotonic) {
        forget(manifest)
        (pulls[manifest], pending[manifest]) = (layers, end)
        for layer in layers { listers[layer.chain, default: []].insert(manifest) }
    }

    mutating func end(_ manifest: Digest) { pending[manifest] = nil }

    mutating func forget(_ manifest: Digest) {
        pending[manifest] = nil
        for layer in pulls.removeValue(forKey: manifest) ?? [] { listers.remove(manifest, at: layer.chain) }
    }

    mutating func add(fileSystem: Digest, of chain: Digest) { snapshots[chain, default: []].insert(fileSystem) }
    mutating func remove(fileSystem: Digest, of chain: Digest) { snapshots.remove(fileSystem, at: chain) }
}

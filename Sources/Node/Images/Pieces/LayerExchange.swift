import ChunkModel
import Cluster
import Concurrency
import ControlAPI
import Glibc
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization

/// The compressed layers that this node pulls whole, and those that it pulled a while ago, for its peers:
/// docs/internals/formats/lazy.md, "Full pulls among peers". Thread-safe.
package final class LayerExchange: PieceSupplier {
    /// Layers whose pieces peers find under one id: a single one with its key, or all of an image.
    struct Unit {
        /// The name of the layer's key, or the manifest's digest.
        let name: Digest
        /// Nil for a public image.
        let key: ManifestKey?
        let layers: [Descriptor]
        /// Those of the layers that are pulled.
        let missing: [Digest]
        var isOfLayer: Bool = false
    }

    /// Bytes on the disk above which finished pulls make room for a new one.
    private static let maxBytes: UInt64 = 16 << 30
    /// Limit of a unit's size. It bounds the table of pieces for a size that a manifest merely claims.
    static let maxUnitBytes: UInt64 = 256 << 30
    /// Limit of units that are kept after their pull. Each has an open file.
    static let maxKept: Int = 64
    /// Time for which pieces are kept after their last use.
    private static let keptFor = Duration.seconds(600)

    private struct Pulls {
        var all: [WireID: SharedPull] = [:]
        /// Bytes of files that are being made.
        var reserved: UInt64 = 0
    }

    private let cluster: ClusterNode
    private let work: WorkQueue
    private let directory: String
    private let logger: Logger
    /// Whether layers are kept for the indexer, even if no peer can use them.
    private let keepsAll: Bool
    private let pulls = Mutex(Pulls())
    /// Nil unless the agent can read containerd's blobs.
    let kept: KeptLayers?

    package init(
        cluster: ClusterNode, directory: String, work: WorkQueue, logger: Logger, keepsAll: Bool = false,
        kept: KeptLayers? = nil
    ) {
        self.kept = kept
        (self.cluster, self.work) = (cluster, work)
        self.directory = directory
        self.logger = logger
        self.keepsAll = keepsAll
        cluster.wholes.pieceSupplier.withLock { $0 = self }
    }

    /// Tells peers that this node pulls these layers. Returns once others that pull them are known. The caller ends each
    /// of the pulls.
    /// - Parameter source: for the pieces that peers request.
    /// - Returns: the pull of each unit that has one, and why layers without one, or all, do without peers.
    func join(_ units: [Unit], from source: PieceSource) async -> (pulls: [SharedPull?], reason: UnsharedReason?) {
        // A single piece comes from the registry sooner than peers are found. A cluster that indexes every pull shares it
        // anyway, since its purpose is one copy per image.
        let isLarge: Bool = units.flatMap(Self.sizes).reduce(0) { $0 + LayerPieces.count(in: $1) } > 1
        let reason: UnsharedReason? = cluster.isAlone ? .noPeers : isLarge || keepsAll ? nil : .smallPull
        guard reason == nil || keepsAll else { return (units.map { _ in nil }, reason) }
        var found: [SharedPull?] = []
        for unit in units { found.append(await begin(unit, source)) }
        if reason == nil { await cluster.wholes.join(found.compactMap { $0?.image }) }
        return (found, reason)
    }

    private static func sizes(_ unit: Unit) -> [UInt64] {
        unit.layers.filter { unit.missing.contains($0.digest) }.map { min($0.size, maxUnitBytes + 1) }
    }

    private func begin(_ unit: Unit, _ source: PieceSource) async -> SharedPull? {
        if let known = use(.layers(unit.name, key: unit.key), for: unit.missing) { return known }
        let size: UInt64 = Self.sizes(unit).reduce(0, +)
        reserve(size)
        defer { pulls.withLock { $0.reserved -= size } }
        guard let file = await makeFile(), let pieces = LayerPieces(unit.layers, limit: Self.maxUnitBytes) else {
            return nil
        }
        var image = WholeImage(unit.name, pieces, key: unit.key)
        image.isOfLayer = unit.isOfLayer
        defer { dropExpired() }
        return use(
            image.id, for: unit.missing, orElse: SharedPull(image, pieces, in: file, from: source, cluster.wholes))
    }

    /// The verified pieces of a layer from this repository, which are then kept for longer; nil when they are gone.
    func keep(_ layer: Digest, from repository: Reference) -> SharedPull? {
        let pull: SharedPull? = pulls.withLock { Array($0.all.values) }
            .first { $0.has(layer) && $0.source.origin.name == repository.name }
        pull?.touch()
        return pull
    }

    /// Begins to use the image with this id, so that it is not forgotten meanwhile.
    private func use(_ id: WireID, for missing: [Digest], orElse new: SharedPull? = nil) -> SharedPull? {
        pulls.withLock { pulls in
            if let known = pulls.all[id], !known.isLost {
                known.begin(missing)
                return known
            }
            guard let new else { return nil }
            new.begin(missing)
            pulls.all[id] = new
            return new
        }
    }

    /// Forgets images that are not being pulled, because their space is needed. False when there are none.
    @discardableResult
    func dropUnused(for age: Duration = .zero) -> Bool { drop { $0 + age <= .now } }

    private func drop(_ isOver: (_ unusedSince: ContinuousClock.Instant) -> Bool) -> Bool {
        let dropped = pulls.withLock { pulls in
            let dropped = pulls.all.filter { $0.value.unusedSince.map(isOver) ?? false }
            for id in dropped.keys { pulls.all[id] = nil }
            return dropped
        }
        for id in dropped.keys where kept?.has(id) != true { cluster.wholes.leave(whole: id) }
        return !dropped.isEmpty
    }

    /// Forgets the images that were last used long ago, or before too many others.
    func dropExpired() {
        let uses: [ContinuousClock.Instant] = pulls.withLock { $0.all.values.compactMap(\.unusedSince) }.sorted()
        let lastSurplus: ContinuousClock.Instant? = uses.dropLast(Self.maxKept).last
        _ = drop { since in since + Self.keptFor <= .now || lastSurplus.map { since <= $0 } == true }
    }

    private func reserve(_ size: UInt64) {
        let total: UInt64 = pulls.withLock { pulls in
            pulls.reserved += size
            return pulls.all.values.reduce(pulls.reserved) { $0 + $1.size }
        }
        if total > Self.maxBytes { dropUnused() }
    }

    /// Nil when the disk has no room for what is
    /// reserved and what other pulls have yet to write.
    private func makeFile() async -> File? {
        let needed = pulls.withLock { pulls in pulls.all.values.reduce(pulls.reserved) { $0 + $1.unwritten } }
        do {
            return try await work.run { [directory] () throws(SystemError) in
                let space = try FileSystemSpace(at: directory)
                guard space.free > needed + space.total / 10 else { return nil }
                return try File.scratch(in: directory)
            }
        } catch {
            logger.warning("a layer is pulled without peers", metadata: ["error": "\(error)"])
            return nil
        }
    }

    // MARK: - For peers

    package func piece(_ number: Int, of image: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer {
        if let kept, kept.has(image) { return await kept.piece(number, of: image) }
        return await pulls.withLock { $0.all[image] }?.piece(number, mayFetch: mayFetch, wait: wait) ?? .absent
    }

    package func withdraw(_ number: Int, of image: WireID) {
        kept?.withdraw(image)
        pulls.withLock { $0.all[image] }?.withdraw(number)
    }
}

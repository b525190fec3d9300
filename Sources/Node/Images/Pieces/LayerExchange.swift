import ChunkCore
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
package final class LayerExchange: Sendable {
    /// Layers whose pieces peers find under one id: a single one with its key, or all of an image.
    package struct Unit: Sendable {
        /// The name of the layer's key, or the manifest's digest.
        package let name: Digest
        /// Nil for a public image.
        package let key: ManifestKey?
        package let layers: [Descriptor]
        /// Those of the layers that are pulled.
        package let missing: [Digest]
        package let isOfLayer: Bool
        /// Whether the registry sends a whole layer for any piece, so that one node must fetch them all.
        package var ignoresRanges: Bool = false

        package init(name: Digest, key: ManifestKey?, layers: [Descriptor], missing: [Digest], isOfLayer: Bool = false)
        {
            self.name = name
            self.key = key
            self.layers = layers
            self.missing = missing
            self.isOfLayer = isOfLayer
        }

        package init(_ layer: Descriptor, key: LayerKey) {
            self.init(name: key.name, key: key.key, layers: [layer], missing: [layer.digest], isOfLayer: true)
        }
    }

    /// Bytes on the disk above which finished pulls make room for a new one.
    private static let maxBytes: UInt64 = 16 << 30
    /// Limit of a unit's size. It bounds the table of pieces for a size that a manifest merely claims.
    package static let maxUnitBytes: UInt64 = 256 << 30
    /// Limit of units that are kept after their pull. Each has an open file.
    static let maxKept: Int = 64
    /// Time for which pieces are kept after their last use.
    private static let keptFor = Duration.seconds(600)

    let cluster: ClusterNode
    private let work: WorkQueue
    let budget: SpaceBudget
    private let logger: Logger
    /// Whether layers are kept for the indexer, even if no peer can use them.
    private let keepsAll: Bool
    private let pulls: Mutex<[WireID: LayerSpool]> = Mutex([:])
    /// Nil unless the agent can read containerd's blobs.
    let kept: ContainerdBlobs?

    package init(
        cluster: ClusterNode, budget: SpaceBudget, work: WorkQueue, logger: Logger, keepsAll: Bool = false,
        kept: ContainerdBlobs? = nil
    ) {
        self.kept = kept
        (self.cluster, self.work) = (cluster, work)
        self.budget = budget
        self.logger = logger
        self.keepsAll = keepsAll
    }

    var keepsPieces: Bool { keepsAll || !cluster.isAlone }

    /// Tells peers that this node pulls these layers. Returns once others that pull them are known. The caller ends each
    /// of the pulls.
    /// - Parameter source: for the pieces that peers request.
    /// - Returns: the pull of each unit that has one, and why layers without one, or all, do without peers.
    func join(_ units: [Unit], from source: PieceSource) async -> (pulls: [LayerSpool?], reason: UnsharedReason?) {
        // A single piece comes from the registry sooner than peers are found. A cluster that indexes every pull shares it
        // anyway, since its purpose is one copy per image. So does the mirror, which joins with each layer separately.
        let isLarge: Bool = units.flatMap(Self.sizes).reduce(0) { $0 + LayerPieces.count(in: $1) } > 1
        let reason: UnsharedReason? =
            cluster.isAlone ? .noPeers : isLarge || keepsAll || source.isForMirror ? nil : .smallPull
        guard reason == nil || keepsAll else { return (units.map { _ in nil }, reason) }
        var found: [LayerSpool?] = []
        for unit in units {
            do { found.append(try await begin(unit, source)) } catch {
                found.append(nil)
                // The pull's report names a lack of space.
                if (error as? SystemError)?.errno == ENOSPC { continue }
                logger.warning("a layer is pulled without peers", metadata: ["error": "\(error)"])
            }
        }
        if reason == nil { await cluster.partTable.join(found.compactMap { $0 }) }
        return (found, reason)
    }

    private static func sizes(_ unit: Unit) -> [UInt64] {
        unit.layers.filter { unit.missing.contains($0.digest) }.map { min($0.size, maxUnitBytes + 1) }
    }

    private func begin(_ unit: Unit, _ source: PieceSource) async throws -> LayerSpool? {
        var found: LayerSpool? = use(.layers(unit.name, key: unit.key), for: unit.missing)
        if found == nil { found = try await make(unit, source) }
        guard let pull: LayerSpool = found else { return nil }
        if source.isForMirror { return pull }
        // An earlier pull may have wanted other layers.
        do { try await work.run { try pull.reserve() } } catch {
            pull.end()
            throw error
        }
        return pull
    }

    private func make(_ unit: Unit, _ source: PieceSource) async throws -> LayerSpool? {
        let size: UInt64 = Self.sizes(unit).reduce(0, +)
        if pulls.withLock({ $0.values.reduce(size) { $0 + $1.size } }) > Self.maxBytes { dropUnused() }
        // The mirror's pieces go to its draft, which has its own reservation.
        let needed: UInt64 = source.isForMirror ? min(size, LayerPieces.size) : size
        let (reservation, file): (SpaceBudget.Reservation, File) = try await work.run { [budget] in
            (try budget.reserve(needed, isRevocable: true), try File.scratch(in: budget.directory))
        }
        guard let pieces = LayerPieces(unit.layers, limit: Self.maxUnitBytes) else { return nil }
        let parts = PartSet(unit.name, pieces, key: unit.key, isOfLayer: unit.isOfLayer, hasOneTree: unit.ignoresRanges)
        defer { dropExpired() }
        return use(
            parts.id, for: unit.missing,
            orElse: LayerSpool(parts, pieces, in: file, reservation, from: source))
    }

    /// The verified pieces of a layer from this repository, which are then kept for longer; nil when they are gone.
    func keep(_ layer: Digest, from repository: Reference) -> LayerSpool? {
        let pull: LayerSpool? = pulls.withLock { Array($0.values) }
            .first { $0.has(layer) && $0.source.origin.name == repository.name }
        pull?.touch()
        return pull
    }

    /// Begins to use the image with this id, so that it is not forgotten meanwhile.
    private func use(_ id: WireID, for missing: [Digest], orElse new: LayerSpool? = nil) -> LayerSpool? {
        pulls.withLock { pulls in
            if let known = pulls[id], !known.isLost {
                known.begin(missing)
                return known
            }
            guard let new else { return nil }
            new.begin(missing)
            pulls[id] = new
            return new
        }
    }

    /// Forgets images that are not being pulled, because their space is needed. False when there are none.
    @discardableResult
    func dropUnused(for age: Duration = .zero) -> Bool { drop { _, since in since + age <= .now } }

    /// Forgets a unit that the mirror began, unless a pull is using it.
    func dropMirrored(_ unit: Unit) {
        let id: WireID = .layers(unit.name, key: unit.key)
        _ = drop { pull, _ in pull.parts.id == id && pull.source.isForMirror }
    }

    private func drop(_ isOver: (LayerSpool, _ unusedSince: ContinuousClock.Instant) -> Bool) -> Bool {
        let dropped = pulls.withLock { pulls in
            let dropped = pulls.filter { _, pull in pull.unusedSince.map { isOver(pull, $0) } ?? false }
            for id in dropped.keys { pulls[id] = nil }
            return dropped
        }
        for (id, pull) in dropped { cluster.partTable.remove(id, of: pull) }
        return !dropped.isEmpty
    }

    /// Forgets the images that were last used long ago, or before too many others.
    func dropExpired() {
        let uses: [ContinuousClock.Instant] = pulls.withLock { $0.values.compactMap(\.unusedSince) }.sorted()
        let lastSurplus: ContinuousClock.Instant? = uses.dropLast(Self.maxKept).last
        _ = drop { _, since in since + Self.keptFor <= .now || lastSurplus.map { since <= $0 } == true }
    }
}

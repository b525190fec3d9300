import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// The node's spools, one for each name of a blob: those of running downloads, and those that it keeps for a while for
/// its peers. See docs/internals/formats/peer-protocol.md, "Full pulls among peers". Thread-safe.
package final class SpoolTable: Sendable {
    /// Bytes on the disk above which finished downloads make room for a new one.
    private static let maxBytes: UInt64 = 16 << 30
    /// Limit of spools that are kept after their download. Each has an open file.
    private static let maxKept: Int = 64
    /// Time for which pieces are kept after their last use.
    private static let keptFor = Duration.seconds(600)

    private struct WeakSpool { weak var value: LayerSpool? }

    private let cluster: ClusterNode?
    package let budget: SpaceBudget
    /// Whether layers are kept for the indexer, even if no peer can use them.
    private let keepsAll: Bool
    private let spools: Mutex<[WireID: LayerSpool]> = Mutex([:])
    /// Also those that were dropped. A task that still refers to one keeps its file on the disk.
    private let alive: Mutex<[WeakSpool]> = Mutex([])
    private let changes = Signal()

    package init(cluster: ClusterNode?, budget: SpaceBudget, keepsAll: Bool = false) {
        self.cluster = cluster
        self.budget = budget
        self.keepsAll = keepsAll
    }

    /// Whether pieces are kept for peers or the indexer at this moment.
    package var keepsPieces: Bool { keepsAll || cluster?.isAlone == false }

    // MARK: - Downloads

    /// Why a pull of these layers does without peers; nil if it uses them.
    ///
    /// A single piece comes from the registry sooner than peers are found. A cluster that indexes every pull shares it
    /// anyway, since its purpose is one copy per image.
    package func reasonNotToShare(_ layers: [Descriptor]) -> UnsharedReason? {
        guard cluster?.isAlone == false else { return .noPeers }
        return keepsAll || layers.count > 1 || layers.contains { $0.size > LayerPieces.size } ? nil : .smallPull
    }

    /// Whether a pull of these layers keeps their pieces.
    package func keepsPieces(of layers: [Descriptor]) -> Bool { keepsAll || reasonNotToShare(layers) == nil }

    /// Begins to use the spools of a pull's layers, by their digests. Returns once the other nodes that pull them are
    /// known. The caller ends each use.
    package func join(_ layers: [(blob: Descriptor, key: LayerKey)], from source: PieceSource) async
        -> [Digest: LayerSpool]
    {
        let blobs: [Descriptor] = layers.map(\.blob)
        var found: [Digest: LayerSpool] = [:]
        for (blob, key) in layers where found[blob.digest] == nil && blob.size <= LayerPieces.maxBlobSize {
            // The mirror may be downloading the blob, also on a node that keeps no pieces.
            found[blob.digest] =
                keepsPieces(of: blobs)
                ? begin(.keeping, of: blob, key: key, from: source) : joinRunning(blob, of: source.origin)
        }
        if reasonNotToShare(blobs) == nil { await announce(Array(found.values)) }
        return found
    }

    /// Begins to use a blob's spool. The caller ends the use.
    /// - Parameter key: nil if the blob is not shared. Only pulls from the same repository then find the spool.
    /// - Parameter draft: creates the file of a new spool. By default that has no name.
    package func begin(
        _ use: LayerSpool.Use, of blob: Descriptor, key: LayerKey?, from source: PieceSource,
        draft: LayerSpool.DraftMaker? = nil
    ) -> LayerSpool {
        // The sizes that pods declare must not displace the node's spools. The mirror's quota bounds their files.
        let bytes = spools.withLock { $0.values.filter { !$0.source.isForPod }.reduce(blob.size) { $0 + $1.size } }
        if bytes > Self.maxBytes, !source.isForPod { dropUnused() }
        defer { dropExpired() }
        func make(_ key: LayerKey?) -> LayerSpool {
            LayerSpool(
                blob, key: key ?? LayerKey(secret: SHA256.hash((0..<16).map { _ in UInt8.random(in: 0...255) })),
                from: source, budget: budget, changes: changes,
                draft: draft ?? { [budget] in try BlobDraft(unnamedIn: budget.directory) }
            )
        }
        return spools.withLock { spools in
            var spool: LayerSpool = make(key)
            if let known: LayerSpool = spools[spool.parts.id], !known.isLost {
                // If two manifests give different sizes for the blob, one of them is wrong.
                spool = known.table.blob.size == blob.size ? known : make(nil)
            }
            if spools[spool.parts.id] !== spool { alive.withLock { [spool] in $0.append(WeakSpool(value: spool)) } }
            spool.begin(use)
            spools[spool.parts.id] = spool
            return spool
        }
    }

    private func joinRunning(_ blob: Descriptor, of repository: Reference) -> LayerSpool? {
        spools.withLock { spools in
            let found: LayerSpool? = spools.values.first {
                $0.unusedSince == nil && $0.isOf(blob.digest, in: repository) && $0.table.blob.size == blob.size
            }
            found?.begin()
            return found
        }
    }

    /// Tells peers of these downloads. Returns once the other nodes that want the blobs are known.
    package func announce(_ spools: [LayerSpool]) async {
        if cluster?.isAlone == false { await cluster?.partTable.join(spools) }
    }

    /// Waits until one of these spools has its first piece, and returns the position of the first such spool.
    package func firstToBegin(of spools: [LayerSpool]) async throws -> Int {
        while true {
            try Task.checkCancellation()
            let seen: UInt64 = changes.generation
            if let position = spools.firstIndex(where: { $0.table.state(of: 0) == .stored }) { return position }
            await changes.wait(after: seen)
        }
    }

    /// The verified pieces of a layer from this repository, which are then kept for longer; nil when they are gone.
    package func keep(_ layer: Digest, from repository: Reference) -> LayerSpool? {
        let spool: LayerSpool? = spools.withLock { Array($0.values) }
            .first { $0.isOf(layer, in: repository) && $0.table.isConfirmed && !$0.isLost }
        spool?.touch()
        return spool
    }

    // MARK: - Removing

    /// Forgets the spools that are not in use, because their space is needed. False when there are none.
    @discardableResult
    package func dropUnused(for age: Duration = .zero) -> Bool { drop { _, since in since + age <= .now } }

    /// Forgets a spool, unless it is in use.
    package func drop(_ spool: LayerSpool) { _ = drop { other, _ in other === spool } }

    /// Runs every few seconds. Below `quota.minFree`, every spool gives up its file, whoever still uses or keeps it.
    package func maintain() {
        dropExpired()
        let all: [LayerSpool] = alive.withLock { alive in
            alive.removeAll { $0.value == nil }
            return alive.compactMap(\.value)
        }
        for spool in all { spool.source.work.post { spool.yieldToFullDisk() } }
    }

    /// Forgets the spools that were last used long ago, or before too many others.
    private func dropExpired() {
        let uses: [ContinuousClock.Instant] = spools.withLock { $0.values.compactMap(\.unusedSince) }.sorted()
        let lastSurplus: ContinuousClock.Instant? = uses.dropLast(Self.maxKept).last
        _ = drop { _, since in since + Self.keptFor <= .now || lastSurplus.map { since <= $0 } == true }
    }

    private func drop(_ isOver: (LayerSpool, _ unusedSince: ContinuousClock.Instant) -> Bool) -> Bool {
        let dropped = spools.withLock { spools in
            let dropped = spools.filter { _, spool in spool.unusedSince.map { isOver(spool, $0) } ?? false }
            for id in dropped.keys { spools[id] = nil }
            return dropped
        }
        for (id, spool) in dropped { cluster?.partTable.remove(id, of: spool) }
        return !dropped.isEmpty
    }
}

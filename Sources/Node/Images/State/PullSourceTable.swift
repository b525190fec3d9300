import Catalogue
import ChunkCore
import OCISpec

/// The images that containerd has pulled, and from where: docs/internals/formats/containerd.md, "Reused layers". A
/// value; times are Unix seconds.
struct PullSourceTable {
    typealias Key = CataloguePull.Key

    struct Layer: Codable, Hashable, Sendable {
        /// The blob's name on the node.
        let name: Digest
        /// The name of its snapshot. Nil in a native image, as is `compression`.
        let chain: Digest?
        let digest: Digest
        let size: UInt64
        let compression: MediaTypes.LayerCompression?
    }

    struct Pull: Equatable, Sendable {
        var pulledAt: Double
        /// False once the node has had none of its layers. Then it only spares a later pull the lookup of these.
        var isActive: Bool = true
        /// Nil until they were looked up.
        var layers: [Layer]?
    }

    struct Source: Hashable {
        let repository: String
        let layer: Layer
    }

    /// At most 512 × 128 layers × 150 bytes = 10 MB, and a tenth of that with usual images.
    static let maxPulls: Int = 512
    static let maxLayers: Int = 128
    static let maxSourcesPerLayer: Int = 16
    /// Time for which a pull counts although the node has none of its layers: another pull may be bringing them.
    static let gracePeriod: Double = 600

    private(set) var pulls: [Key: Pull] = [:]
    /// The pulls that had an incomplete layer at the last call of `sources`.
    private var needed: Set<Key> = []
    private var changed: Set<Key> = []

    init(_ pulls: [Key: Pull] = [:]) { self.pulls = pulls }

    var hasActive: Bool { pulls.values.contains(where: \.isActive) }
    /// The pulls whose layers have to be looked up.
    var unresolved: [Key] { pulls.filter { $0.value.layers == nil }.map(\.key) }

    /// The pulls that were added, changed or removed since the last call.
    mutating func takeChanged() -> Set<Key> { exchange(&changed, with: []) }

    mutating func note(_ key: Key, now: Double) {
        // One pull makes several requests.
        if let known = pulls[key], known.isActive, abs(now - known.pulledAt) < 10 { return }
        let layers: [Layer]? = pulls.first { $0.key.digest == key.digest && $0.value.layers != nil }?.value.layers
        if pulls[key] == nil, pulls.count >= Self.maxPulls, let victim = leastNeeded { set(victim, nil) }
        set(key, Pull(pulledAt: now, layers: layers))
        needed.insert(key)
    }

    mutating func resolve(_ digest: Digest, to layers: [Layer]) {
        for (key, var pull) in pulls where key.digest == digest && pull.layers == nil {
            pull.layers = Array(layers.prefix(Self.maxLayers))
            set(key, pull)
        }
    }

    /// Retires the pulls of which the node has no layer after the grace period.
    mutating func expire(now: Double, isOnNode: (Layer) -> Bool) {
        // The distance counts in both directions, since the clock may have been set back.
        for (key, var pull) in pulls where pull.isActive && abs(now - pull.pulledAt) >= Self.gracePeriod {
            if pull.layers?.contains(where: isOnNode) == true { continue }
            pull.isActive = false
            set(key, pull.layers == nil ? nil : pull)
        }
    }

    /// The repositories of these incomplete blobs, by their names.
    mutating func sources(of names: Set<Digest>, isOnNode: (Layer) -> Bool) -> [Digest: [Source]] {
        var found: [Digest: [Source]] = [:]
        needed = Set(unresolved)
        for key in fairOrder(pulls.filter(\.value.isActive).keys) {
            for layer in pulls[key]?.layers ?? [] where names.contains(layer.name) && isOnNode(layer) {
                needed.insert(key)
                let source = Source(repository: key.repository, layer: layer)
                let known: [Source] = found[layer.name] ?? []
                if known.count < Self.maxSourcesPerLayer, !known.contains(source) {
                    found[layer.name] = known + [source]
                }
            }
        }
        return found
    }

    /// Whether a pull at this time may still have to read its repository.
    /// - Parameter incomplete: the names of the node's incomplete blobs.
    func needsCredential(
        _ key: Key, pulledAt: Double, incomplete: Set<Digest>, now: Double, isOnNode: (Layer) -> Bool
    ) -> Bool {
        let isRecent = abs(now - pulledAt) < Self.gracePeriod
        guard let layers = pulls[key]?.layers else { return isRecent }
        return layers.contains { isOnNode($0) ? incomplete.contains($0.name) : isRecent }
    }

    private mutating func set(_ key: Key, _ pull: Pull?) {
        pulls[key] = pull
        changed.insert(key)
        if pull == nil { needed.remove(key) }
    }

    private var leastNeeded: Key? {
        let spare: [Key: Pull] = pulls.filter { !$0.value.isActive || !needed.contains($0.key) }
        func rank(_ pull: Pull) -> (Int, Double) { (pull.isActive ? 1 : 0, pull.pulledAt) }
        return spare.min { rank($0.value) < rank($1.value) }?.key ?? fairOrder(pulls.keys).last
    }

    /// The most recent pull first, but registries take turns, and so do the paths within each. A tenant's many pulls
    /// therefore displace only that tenant's.
    private func fairOrder(_ keys: some Sequence<Key>) -> [Key] {
        typealias Item = (key: Key, path: ArraySlice<Substring>)
        func interleave(_ items: [Item]) -> [Key] {
            guard items.count > 1, items.contains(where: { !$0.path.isEmpty }) else { return items.map(\.key) }
            var order: [Substring?] = []
            var groups: [Substring?: [Item]] = [:]
            for item in items {
                if groups[item.path.first] == nil { order.append(item.path.first) }
                groups[item.path.first, default: []].append((item.key, item.path.dropFirst()))
            }
            let turns = order.flatMap { interleave(groups[$0] ?? []).enumerated() }
            // The sort is stable.
            return turns.sorted { $0.offset < $1.offset }.map(\.element)
        }
        func rank(_ key: Key) -> (Double, String, Digest) { (-(pulls[key]?.pulledAt ?? 0), key.repository, key.digest) }
        return interleave(keys.sorted { rank($0) < rank($1) }.map { ($0, $0.repository.split(separator: "/")[...]) })
    }
}

import ChunkCore
import Gossip
import Integrity
import Synchronization

/// Tells peers that this node downloads a layer without keeping its pieces, so that they wait for its index:
/// docs/internals/formats/lazy.md, "Solo pulls". Thread-safe.
package struct SoloPulls: Sendable {
    let view: ClusterView
    let trackers: Trackers

    package func announce(_ layer: LayerKey) {
        view.noteOwn(ofLayer: Self.id(layer), ContentRecord(.complete))
        Task { await trackers.seek([Self.id(layer)]) }
    }

    package func withdraw(_ layer: LayerKey) { view.noteOwn(Self.id(layer), ContentRecord(.gone)) }

    /// Those of the layers that a live peer has announced, each with that peer.
    package func running(_ layers: [LayerKey]) async -> [LayerKey: NodeName] {
        let ids: [WireID] = layers.map(Self.id)
        // Trackers do not repeat that a record is gone.
        view.state.withLock { state in for id in ids { state.index.forgetHeard(id) } }
        await trackers.seek(ids)
        return layers.reduce(into: [:]) { found, layer in
            found[layer] =
                view.state.withLock { $0.index.standings(of: Self.id(layer)) }
                .first { $0.name != view.own && $0.record.state != .registered }?.name
        }
    }

    private static func id(_ layer: LayerKey) -> WireID {
        .metadata(WireID.document(.max, of: layer.name), key: layer.key)
    }
}

internal import ChunkCore

/// The layers of OCI images among a snapshot and its ancestors.
struct LayerStack {
    /// Nearest first.
    let records: [SnapshotRecord]
    let host: any SnapshotHost

    var layers: [SnapshotRecord] { records.filter(\.isLayer) }

    private func layer(at position: Int, isRestored: Bool) -> GateProtocol.SnapshotLayer? {
        guard let image = records[position].image, let chain: Digest = image.chain else { return nil }
        return GateProtocol.SnapshotLayer(
            id: records[position].id, chain: chain, manifest: image.manifest, isRestored: isRestored,
            below: records.dropFirst(position + 1).map(\.id))
    }

    /// Makes the file system of the first snapshot, which must be a layer.
    func addFirst(isRestored: Bool) async throws(SnapshotError) {
        if let layer = layer(at: 0, isRestored: isRestored) { try await host.addLayer(layer) }
    }

    /// Mounts the layers, and returns whether all are complete. Only what the node has lost needs chunkd.
    func mount() async throws(SnapshotError) -> Bool {
        let ids: [UInt64] = layers.map(\.id)
        guard let top: SnapshotRecord.Image = layers.first?.image else { return true }
        do throws(SnapshotError) { return try await host.mountLayers(ids) } catch  where error.code == .notFound {}
        do throws(SnapshotError) {
            for layer in records.indices.reversed().compactMap({ layer(at: $0, isRestored: true) }) {
                do throws(SnapshotError) { try await host.addLayer(layer) } catch  where error.code == .notFound {
                    // The newest image has all these layers, and is the least likely to be gone from its registry.
                    try await host.fetchLayers(of: top, from: layer.chain)
                    try await host.addLayer(layer)
                }
            }
            return try await host.mountLayers(ids)
        } catch {
            // To containerd, `notFound` would mean that the snapshot does not exist.
            throw SnapshotError(.unavailable, error.message)
        }
    }
}

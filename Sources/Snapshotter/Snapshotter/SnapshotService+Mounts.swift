internal import ChunkModel

/// What a snapshot consists of: docs/internals/formats/snapshots.md, "Mounts".
extension SnapshotService {
    /// Returns the mounts of a snapshot, and makes sure that everything they name exists, also after a reboot.
    func mounts(
        of record: SnapshotRecord, _ ancestors: [SnapshotRecord], isNew: Bool
    ) async throws -> [SnapshotMount] {
        var namespace = try UserNamespace(labels: record.labels)
        // The mount of a native image shows all that is below it as well.
        let stack = LayerStack(records: Array(ancestors.prefix { $0.nativeImage == nil }), host: host)
        let native: SnapshotRecord.Image? = ancestors.dropFirst(stack.records.count).first?.nativeImage
        if try await !stack.mount(), isNew, host.isAgentAbsent, let image = stack.layers.first?.image {
            throw Self.stranded(image)
        }
        var lowers: [String] = stack.records.map {
            $0.isLayer ? host.directory(ofLayer: $0.id) : host.directory(of: $0.id) + "/fs"
        }
        // The root of a layer always belongs to root.
        var model: GateProtocol.SnapshotLike =
            stack.records.first.map { $0.isLayer ? .none : .snapshot($0.id) } ?? .none
        if let native {
            if isNew, host.isAgentAbsent, try await !host.isComplete(native) { throw Self.stranded(native) }
            lowers.append(try await host.mount(native))
            if isNew { try await names.checkParent(Array(ancestors.dropFirst(stack.records.count)), native) }
            if stack.records.isEmpty { model = .image(native.manifest) }
        }
        // The directory is made after the image is mounted, since it may have to look like the image's root.
        if record.kind == .active || lowers.isEmpty || namespace != nil {
            let made = try await host.makeDirectory(record.id, like: model, in: namespace)
            guard made.isNew || !isNew else {
                throw SnapshotError(
                    .unavailable, "\(host.directory(of: record.id)) already exists and contains another snapshot")
            }
            if made.isShifted { namespace = nil }
        }
        if let namespace, !stack.layers.isEmpty {
            lowers = try await host.map(stack.records.map(\.id), for: record.id, in: namespace)
        }
        if idMapsSkipSubmounts, namespace != nil, native != nil, lowers.count > 1 {
            // The container would start without the files of the lower layers.
            throw SnapshotError(
                .precondition, "containerd before 2.3 cannot map users on layers that it unpacked above a native image")
        }
        return [
            SnapshotMount.of(
                record.kind, directory: host.directory(of: record.id), lowers: lowers, hasLayers: !stack.layers.isEmpty,
                endsInImage: native != nil, in: namespace)
        ]
    }

    private static func stranded(_ image: SnapshotRecord.Image) -> SnapshotError {
        SnapshotError(
            .precondition,
            "image \(image.reference) is incomplete, and chunkd is not running on this node: restore chunkd, or "
                + "delete the pods that run on this image, so that it is pulled again")
    }
}

extension UserNamespace {
    /// The namespace of the container that a snapshot is for (containerd, core/snapshots); nil for the node's own.
    init?(labels: [String: String]) throws(SnapshotError) {
        let texts = ["uid", "gid"].map { labels["containerd.io/snapshot/\($0)mapping"] }
        // A layer's labels include annotations of the image's author, and every image with that layer gets its owners.
        if texts == [nil, nil] || labels["containerd.io/snapshot.ref"] != nil { return nil }
        let mappings = texts.compactMap { $0.flatMap { IDMapping($0) } }
        guard mappings.count == 2 else {
            throw SnapshotError(
                .invalid,
                "user namespace of users \(texts[0] ?? "none") and groups \(texts[1] ?? "none"), expected INSIDE:OUTSIDE:"
                    + "COUNT for each, with a number for root")
        }
        self.init(users: mappings[0], groups: mappings[1])
    }
}

internal import ChunkCore
internal import Logging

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
        let below = GateProtocol.Stack(lowers: stack.records.map(\.id), image: native?.manifest)
        let client = SnapshotClient(of: record)
        // A view of one directory is a bind mount, whose inode numbers are those of a single file system. BuildKit
        // compares a view's lower directories with those of its child.
        let isOverlay: Bool = record.kind == .active || namespace != nil || lowers.count > 1 || client == .buildKit
        let isAboveMounts: Bool = isOverlay && (native != nil || !stack.layers.isEmpty)
        var skeletons: GateProtocol.SkeletonState? = isAboveMounts ? .unsupported : nil
        var users: UserLookup = .eitherWay
        if isAboveMounts, client != .unpacker {
            let ids = Array(([record.id] + below.lowers).suffix(SnapshotLedger.maxDepth))
            // containerd holds a lock during `Prepare` and `View`. BuildKit waits when it uses the mount.
            let found = try await host.awaitSkeletons(
                of: GateProtocol.Stack(lowers: ids, image: below.image), mayWait: !isNew && client != .buildKit)
            skeletons = found.state
            users = found.users
        }
        let isSupported: Bool = skeletons == .ready || skeletons == .missing
        // The directory is made after the image is mounted, since it may have to look like the image's root.
        if record.kind == .active || lowers.isEmpty || namespace != nil || isSupported {
            let made = try await host.makeDirectory(record.id, like: model, in: namespace)
            guard made.isNew || !isNew else {
                throw SnapshotError(
                    .unavailable, "\(host.directory(of: record.id)) already exists and contains another snapshot")
            }
            if made.isShifted { namespace = nil }
        }
        if isSupported, client == .buildKit, namespace == nil {
            if let shown = try await host.show(record.id, above: below, isWritable: record.kind == .active) {
                if let base: String = shown.plainBase, SnapshotMount.fits(lowers + [base], below: base) {
                    return [SnapshotMount(plain: lowers, above: base)]
                }
                return [SnapshotMount(showing: shown.path, isWritable: record.kind == .active)]
            }
            skeletons = .unsupported
        }
        if let namespace, !stack.layers.isEmpty || isSupported {
            lowers = try await host.map(below, for: record.id, in: namespace)
        } else if namespace != nil, native != nil {
            // The container would start without the files of the lower layers.
            guard !idMapsSkipSubmounts || lowers.count == 1 else {
                throw SnapshotError(
                    .precondition,
                    "containerd before 2.3 cannot map users on layers that it unpacked above a native image")
            }
            // containerd 2.0 to 2.2 maps the parent of the lower directories, without the mounts below it. It takes the
            // mount point itself for the parent of "mount point/.".
            if lowers.count == 1 { lowers[0] += "/." }
        }
        let directory: String = host.directory(of: record.id)
        if skeletons == .ready {
            let names: [String?] = stack.records.map { $0.isLayer ? "\($0.id)" : nil } + [native?.manifest.hex]
            let mapped: UInt64? = namespace == nil ? nil : record.id
            // containerd 2.3 reads /etc/passwd from these directories, and a skeleton's has no data. Some earlier versions
            // open each directory to map it, and must find the skeleton.
            let isEscaped: Bool = namespace == nil || users == .unmounted
            if !isEscaped { users = .mounted }
            let all: [String] = zip(names, lowers).flatMap { name, lower in
                name.map { [host.directory(ofSkeleton: $0, mappedFor: mapped, isEscaped: isEscaped), lower] } ?? [lower]
            }
            if SnapshotMount.fits(all, below: directory) {
                lowers = all
            } else {
                skeletons = .missing
                logger.warning(
                    "too many layers for their skeletons: the container sees one device per layer",
                    metadata: ["key": "\(record.name)", "layers": "\(lowers.count)"])
            }
        }
        return [
            SnapshotMount.of(record.kind, directory: directory, lowers: lowers, skeletons: skeletons, in: namespace)
        ] + (users == .mounted && !isNew && record.kind == .active ? [.noOperation] : [])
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

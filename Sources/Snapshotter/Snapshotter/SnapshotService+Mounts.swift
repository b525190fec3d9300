internal import ChunkCore
internal import Concurrency
internal import LinuxSystem

/// What a snapshot consists of: docs/internals/formats/containerd.md, "Mounts".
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
        let isAboveMounts: Bool = native != nil || !stack.layers.isEmpty
        let hasUnpacked: Bool = stack.layers.count < stack.records.count
        let isOfBuildKit = isAboveMounts && namespace == nil && SnapshotClient(of: record) == .buildKit
        let isForBuildKit = isOfBuildKit && record.kind == .view
        // Unpacked layers keep their inode numbers only on the file system of an upper directory.
        let hasUpper: Bool =
            record.kind == .active || namespace != nil || (isAboveMounts && hasUnpacked && !isForBuildKit)
        // The directory is made after the image is mounted, since it may have to look like the image's root.
        if hasUpper || lowers.isEmpty {
            let made = try await host.makeDirectory(record.id, like: model, in: namespace)
            guard made.isNew || !isNew else {
                throw SnapshotError(
                    .unavailable, "\(host.directory(of: record.id)) already exists and contains another snapshot")
            }
            if made.isShifted { namespace = nil }
        }
        // docs/internals/kernel.md, law 33.
        var options: [String] = isAboveMounts ? ["xino=on"] : []
        // BuildKit makes an overlay read-only by removing the options that begin with "upperdir=" and "workdir=". These
        // remain, and allow no writes. Otherwise the snapshot's own come later, and replace them (law 36).
        if isOfBuildKit { options[0] += ",upperdir=\(host.viewsDirectory)/upper,workdir=\(host.viewsDirectory)/work" }
        if isAboveMounts, hasUnpacked || (record.kind == .active && !isNew) {
            let ids = Array(
                ((record.kind == .active ? [record.id] : []) + below.lowers).suffix(SnapshotLedger.maxDepth))
            // containerd holds a lock during `Prepare` and `View`.
            if try await host.migrate(GateProtocol.Stack(lowers: ids, image: below.image), mayWait: !isNew) {
                options.append("metacopy=on")
            }
        }
        // A view of one directory is a bind mount.
        if isAboveMounts, hasUpper || isForBuildKit || lowers.count > 1 {
            let padding = try await host.padding(below: stack.layers.map(\.id))
            var empty: String? = padding.directory
            // containerd 2.0 to 2.2 maps the parent of the lower directories, without the mounts below it.
            if let namespace { (lowers, empty) = try await host.map(below, for: record.id, in: namespace) }
            if let empty {
                let count = isForBuildKit ? padding.uniform : padding.needed
                lowers = SnapshotMount.pad(lowers, with: count, in: empty, for: host.directory(of: record.id))
            }
        }
        if isForBuildKit {
            return [.forBuildKit(lowers: lowers, above: host.viewsDirectory + "/empty", options: options)]
        }
        return [
            SnapshotMount.of(
                record.kind, directory: host.directory(of: record.id), lowers: lowers, options: options,
                hasUpper: hasUpper, in: namespace)
        ]
    }

    /// Keeps the layers of views mounted, since their clients may mount them at any time and without notice. chunkgate
    /// keeps a layer for a minute after a request. Runs until it is cancelled.
    func keepViewsUsable() async throws {
        while true {
            try await Task.sleep(for: .seconds(30))
            await tolerating("cannot keep the layers of views mounted") { try await mountLayersOfViews() }
        }
    }

    func mountLayersOfViews() async throws {
        let views: [SnapshotRecord] = try await ledger.uncommitted(limit: 4096).filter { $0.kind == .view }
        for parent in Set(views.compactMap(\.parent)) {
            do {
                let layers: [SnapshotRecord] = try await ledger.chain(parent).filter(\.isLayer)
                if !layers.isEmpty { _ = try await host.mountLayers(layers.map(\.id)) }
            } catch let error as SnapshotError where error.code == .notFound {}
        }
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

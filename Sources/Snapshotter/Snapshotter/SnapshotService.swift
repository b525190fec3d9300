internal import ChunkCore
internal import Concurrency
internal import LinuxSystem
internal import Logging
internal import Synchronization

/// containerd's snapshots over chunkd's images: docs/internals/formats/containerd.md.
///
/// A snapshot is a directory, as with containerd's overlayfs; or one layer of an OCI image, with a mount of its own; or
/// stands for a native image, which is one mount for all of its layers. Thread-safe: each change is one transaction of the ledger, and all
/// steps outside of it can be repeated.
package struct SnapshotService: Sendable {
    let ledger: SnapshotLedger
    let host: any SnapshotHost
    let logger: Logger
    let pending: PendingLayers
    let reuse: LayerReuse?
    private let delayed: DelayedPulls?
    private let sweeper: PullSweeper?
    /// The directory of the image verifiers that containerd does not run: docs/internals/formats/node.md.
    private let skippedVerifiers: String
    let counters: SnapshotCounters = SnapshotCounters()
    private let upkeep = UpkeepState()
    /// Nanoseconds since 1970.
    let now: @Sendable () -> Int64

    /// Limit of bytes per key or name. containerd's have about 100.
    static let maxName = 1024
    /// Limits of bytes per label, key and value together (containerd's own limit), and of labels per snapshot.
    static let maxLabel = 4096
    static let maxLabels = 256

    /// Marks a snapshot whose lower layers were not ready when `Prepare` returned.
    static let postponedLabel: String = "chunkd.io/postponed"
    /// Time for which `Prepare` waits for lost layers if its caller needs the mounts at once.
    private static let repairLimit: Duration = .seconds(10)

    init(
        ledger: SnapshotLedger, host: any SnapshotHost, logger: Logger,
        reuse: LayerReuse? = nil, delayed: DelayedPulls? = nil, sweeper: PullSweeper? = nil,
        skippedVerifiers: String = "/run/chunkd-containerd/skipped-verifiers", now: @escaping @Sendable () -> Int64
    ) {
        self.reuse = reuse
        self.delayed = delayed
        self.sweeper = sweeper
        self.skippedVerifiers = skippedVerifiers
        self.ledger = ledger
        self.host = host
        self.logger = logger
        self.now = now
        pending = PendingLayers(ledger: ledger, host: host, logger: logger, now: now)
    }

    var names: NativeNames { NativeNames(ledger: ledger, host: host) }

    // MARK: - Preparing

    /// Makes a writable snapshot. If the labels name a layer of a chunkd image, it throws `exists` instead: the layer
    /// is there or pending, and containerd neither downloads nor unpacks it.
    package func prepare(
        _ key: String, parent: String, labels: [String: String]
    ) async throws -> [SnapshotMount] {
        try Self.check(key, labels)
        guard !parent.isEmpty || labels["containerd.io/snapshot/parent-chain-id"] == nil else {
            // containerd would set the layer's parent later (`rebase`), and files that this layer deletes would come
            // back.
            throw SnapshotError(.invalid, "a layer before its parent: remove `rebase` from this plugin's capabilities")
        }
        if let target = LayerTarget(labels) {
            try requireVerification()
            let layer = SnapshotRecord(
                name: target.name, parent: parent.isEmpty ? nil : parent, kind: .committed, created: now(),
                labels: labels)
            let fetch: PendingLayers.Fetch = { try await takeLayer(target, parent: parent, labels) }
            if try await pending.provide(layer, of: target, sweeper?.watch(target, labels, in: ledger, fetch) ?? fetch)
            {
                reuse?.noteProvided(target.name)
                delayed?.noteProvided(target, labels)
                throw SnapshotError(.exists, "layer \(target.name) already exists, in image \(target.manifest)")
            }
        }
        return try await add(.active, key, parent: parent, labels: labels)
    }

    /// Keeps the CRI from pulling between the installation of an image verifier and the restart that makes it run.
    private func requireVerification() throws(SnapshotError) {
        guard Caller.containerd?.namespace == "k8s.io", (try? Directory.names(skippedVerifiers))?.isEmpty == false
        else { return }
        throw SnapshotError(
            .precondition,
            "the node has new image verifiers, which containerd runs only after its restart: try again, or on a host "
                + "without the chart, derive containerd's configuration again")
    }

    /// Makes a read-only snapshot.
    package func view(_ key: String, parent: String, labels: [String: String]) async throws -> [SnapshotMount] {
        try Self.check(key, labels)
        return try await add(.view, key, parent: parent, labels: labels)
    }

    private func add(
        _ kind: SnapshotRecord.Kind, _ key: String, parent: String, labels: [String: String]
    ) async throws -> [SnapshotMount] {
        let wanted = SnapshotRecord(
            name: key, parent: parent.isEmpty ? nil : parent, kind: kind, created: now(), labels: labels)
        try pending.requireNotPending(parent)
        let (record, ancestors) = try await ledger.add(wanted)
        counters.noteContainers()
        do { return try await firstMounts(of: record, ancestors) } catch {
            // Only the name is removed. The directory may belong to another snapshot; if it does not, `cleanup` finds
            // it.
            defer { upkeep.noteOrphans() }
            _ = try await ledger.remove(key)
            throw error
        }
    }

    // MARK: - Mounts

    /// The mounts of a new snapshot. If the node has lost layers below it, containerd's lock limits the wait for them.
    private func firstMounts(of record: SnapshotRecord, _ ancestors: [SnapshotRecord]) async throws -> [SnapshotMount] {
        guard let caller: ContainerdCaller = Caller.containerd else {
            return try await mounts(of: record, ancestors, isNew: true)
        }
        // The CRI ignores the mounts of a container's `Prepare`, and asks for them again without a lock.
        // An unpacker does not, and from containerd 2.4 on it takes a read-only mount for a layer that is complete.
        let isLayer: Bool = record.labels[SnapshotLedger.targetLabel] != nil
        let asksAgain: Bool = caller.hasLease && record.kind == .active && !isLayer
        let limit = WaitLimit(asksAgain ? PendingLayers.prepareLimit : Self.repairLimit)
        do {
            return try await Caller.$waitLimit.withValue(limit) { try await mounts(of: record, ancestors, isNew: true) }
        } catch  where limit.isExceeded.load(ordering: .relaxed) {
            guard asksAgain else {
                throw SnapshotError(
                    .unavailable, "the node has lost layers of this image and is downloading them: try again")
            }
            _ = try await update(
                record.name, labels: [Self.postponedLabel: "true"], mask: ["labels." + Self.postponedLabel])
            // Mounting this fails, whereas an empty list would pass for an empty directory.
            let source: String = host.directory(of: record.id) + "/layers-are-being-downloaded"
            return [SnapshotMount(type: "bind", source: source, options: ["ro", "rbind"])]
        }
    }

    package func mounts(_ key: String) async throws -> [SnapshotMount] {
        let chain = try await ledger.chain(key)
        guard let record = chain.first, record.kind != .committed else {
            throw SnapshotError(.precondition, "snapshot \(key) is committed, expected active or view")
        }
        let isPostponed: Bool = record.labels[Self.postponedLabel] != nil
        let found: [SnapshotMount] = try await mounts(of: record, Array(chain.dropFirst()), isNew: isPostponed)
        if isPostponed { _ = try await update(key, labels: [:], mask: ["labels." + Self.postponedLabel]) }
        return found
    }

    // MARK: - Committing and removing

    package func commit(_ key: String, as name: String, parent: String, labels: [String: String]) async throws {
        try Self.check(name, labels)
        let id: UInt64 = try await ledger.activeID(key)
        let usage = try await host.usage(of: id)
        // After an error it is sealed later.
        let seal: UInt64? = await tolerating("cannot seal a snapshot") { try await host.seal(of: id) }
        try await ledger.commit(
            key, as: name, parent: parent.isEmpty ? nil : parent, labels: labels, usage: usage, seal: seal, at: now())
    }

    /// Removes a snapshot from the ledger first, and then its directory. `cleanup` finds a directory that is left, but
    /// a name without a directory would break containers.
    package func remove(_ key: String) async throws {
        let (record, imageIsLeft) = try await ledger.remove(key)
        counters.noteContainers()
        do throws(SnapshotError) {
            if let image = record.nativeImage {
                if !imageIsLeft { try await host.release(image) }
            } else {
                try await host.removeDirectory(record.id)
            }
            if record.image == nil, record.kind == .committed, let target = LayerTarget(record.labels) {
                await host.endPull(of: target.manifest)
            }
        } catch {
            upkeep.noteOrphans()
            logger.warning(
                "a removed snapshot still uses space or an image", metadata: ["key": "\(key)", "error": "\(error)"])
        }
    }

    /// containerd calls this after it has removed snapshots. Their space is free when it returns, since the kubelet then
    /// decides whether to evict pods.
    /// - Returns: the number of removed directories that belonged to no snapshot.
    @discardableResult
    package func cleanup() async throws -> Int { try await SnapshotUpkeep(self, upkeep).cleanUp() }

    /// Makes the node agree with the ledger. Call it for each new connection to chunkgate.
    package func resume() async { await SnapshotUpkeep(self, upkeep).resume() }

    // MARK: - Queries

    /// A pull waits here for a pending layer, and for a slow source.
    package func stat(_ key: String) async throws -> SnapshotRecord {
        let isReuse: Bool = reuse?.isReuse(of: key) == true
        try await pending.awaitLayer(key)
        sweeper?.noteListed(key)
        let record: SnapshotRecord = try await ledger.record(key)
        if isReuse { try await checkReuse(of: record) }
        if record.image != nil { try await delayed?.awaitStart(on: key) }
        return record
    }

    /// Bytes and inodes of a snapshot alone, without its ancestors. A native image is counted for its first layer.
    package func usage(_ key: String) async throws -> SnapshotRecord.Usage {
        try pending.requireNotPending(key)
        let record = try await ledger.record(key)
        if let image = record.nativeImage { return record.parent == nil ? try await host.usage(of: image) : .init() }
        if record.isLayer {
            // It may not have been restored yet.
            do { return try await host.usage(of: record.id) } catch {
                guard error.code == .notFound else { throw error }
                return .init()
            }
        }
        switch record.kind {
        case .committed: return record.usage
        case .active: return try await host.usage(of: record.id)
        case .view: return .init()
        }
    }

    /// Changes the labels of a snapshot. Nothing else can be changed.
    /// - Parameter mask: `labels`, `labels.KEY`, or empty for all labels.
    package func update(_ name: String, labels: [String: String], mask: [String]) async throws -> SnapshotRecord {
        try Self.check(name, labels)
        let record = try await ledger.record(name)
        var changed = mask.isEmpty || mask.contains("labels") ? labels : record.labels
        // containerd does not know this label, and would drop it when it replaces all.
        changed[Self.postponedLabel] = record.labels[Self.postponedLabel]
        for path in mask where path != "labels" {
            guard path.hasPrefix("labels.") else {
                throw SnapshotError(.invalid, "cannot change \(path) of a snapshot, only labels")
            }
            let key = String(path.dropFirst("labels.".count))
            changed[key] = labels[key]
        }
        return try await ledger.update(name, labels: changed, at: now())
    }

    /// Passes the snapshots that match one of the filters to `page`, in several pages.
    package func list(_ filters: [String], page: ([SnapshotRecord]) async throws -> Void) async throws {
        guard filters.count <= SnapshotFilter.maxFilters else {
            throw SnapshotError(.invalid, "\(filters.count) filters, expected at most \(SnapshotFilter.maxFilters)")
        }
        let wanted = try filters.map { text throws(SnapshotError) in
            do throws(FilterError) { return try SnapshotFilter(text) } catch {
                throw SnapshotError(.invalid, error.description)
            }
        }
        let target: String? = wanted.count == 1 ? wanted[0].required(["labels", SnapshotLedger.targetLabel]) : nil
        if let target { sweeper?.noteListed(target) }
        // containerd takes the first match. Its collector uses no filter, and must not see a pending layer.
        if let layer: SnapshotRecord = target.flatMap(pending.record) { try await page([layer]) }
        var last: UInt64 = 0
        while true {
            let records = try await ledger.records(after: last, limit: Self.pageSize, target: target)
            guard let end = records.last else { return }
            last = end.id
            let found = records.filter { record in
                wanted.isEmpty || wanted.contains { $0.matches { Self.field($0, of: record) } }
            }
            if !found.isEmpty { try await page(found) }
        }
    }

    private static let pageSize = 256

    /// A field by its name in containerd's filters. A missing parent is an empty string, since containerd looks for
    /// first layers that way.
    private static func field(_ path: [String], of record: SnapshotRecord) -> String? {
        switch path.first {
        case "name" where path.count == 1: record.name
        case "parent" where path.count == 1: record.parent ?? ""
        case "kind" where path.count == 1: record.kind.rawValue
        case "labels" where path.count > 1: record.labels[path.dropFirst().joined(separator: ".")]
        default: nil
        }
    }

    private static func check(_ name: String, _ labels: [String: String]) throws(SnapshotError) {
        guard (1...maxName).contains(name.utf8.count) else {
            throw SnapshotError(.invalid, "a name of \(name.utf8.count) bytes, expected 1 to \(maxName)")
        }
        guard labels.count <= maxLabels else {
            throw SnapshotError(.invalid, "\(labels.count) labels, expected at most \(maxLabels)")
        }
        for (key, value) in labels where key.utf8.count + value.utf8.count > maxLabel {
            throw SnapshotError(
                .invalid, "label \(key.prefix(64)) and its value have more than \(maxLabel) bytes")
        }
    }
}

internal import ChunkCore
internal import Concurrency
internal import LinuxSystem
internal import Logging
internal import Synchronization

/// What `SnapshotUpkeep` remembers between calls. Thread-safe.
final class UpkeepState: Sendable {
    /// Whether the node may have directories without a snapshot. A search for them reads all snapshots.
    fileprivate let mayHaveOrphans: Atomic<Bool> = Atomic(true)
    fileprivate let retry: Mutex<Task<Void, Never>?> = Mutex(nil)

    func noteOrphans() { mayHaveOrphans.store(true, ordering: .relaxed) }
}

/// Makes the node's directories, layers and mounts agree with the ledger.
struct SnapshotUpkeep {
    private let service: SnapshotService
    private let state: UpkeepState

    /// Time between two attempts to restore layers. chunkgate keeps their images for longer.
    private static let retryInterval: Duration = .seconds(60)

    init(_ service: SnapshotService, _ state: UpkeepState) { (self.service, self.state) = (service, state) }

    private var ledger: SnapshotLedger { service.ledger }
    private var host: any SnapshotHost { service.host }
    private var logger: Logger { service.logger }

    func cleanUp() async throws -> Int {
        var count: Int = 0
        if state.mayHaveOrphans.exchange(false, ordering: .relaxed) {
            do { count = try await removeOrphans() } catch {
                state.noteOrphans()
                throw error
            }
        }
        try await host.awaitDeletion()
        return count
    }

    /// Removes directories that belong to no snapshot, except those that are older than a loss of rows.
    private func removeOrphans() async throws -> Int {
        // The directories are listed before the ledger is read. A new snapshot is in the ledger before its directory is
        // on disk, so no listed directory is missing there.
        let found = try await host.directories()
        let known = try await ledger.directories()
        let firstID: UInt64 = try await ledger.firstID()
        let lost = found.filter { $0 < firstID && !known.contains($0) }
        if let last = lost.last {
            state.noteOrphans()
            logger.warning(
                "directories of lost snapshots are kept: see docs/operate/storage.md, Lost or restored data",
                metadata: ["count": "\(lost.count)", "last": "\(host.directory(of: last))"])
        }
        let orphans = found.filter { $0 >= firstID && !known.contains($0) }
        // A directory that is still in use must not keep the other directories on the node.
        var failure: SnapshotError?
        for id in orphans { do { try await host.removeDirectory(id) } catch { failure = failure ?? error } }
        if let failure { throw failure }
        return orphans.count
    }

    /// chunkgate may have been replaced or restarted. It must know what containerd has, because chunkd evicts the rest,
    /// and the kubelet would not pull it again.
    func resume() async {
        state.retry.withLock { $0.take()?.cancel() }
        do {
            // containerd may remove an image while earlier ones are mounted.
            for image in try await ledger.nativeImages() where try await ledger.hasSnapshots(of: image) {
                do throws(SnapshotError) { try await host.keepMounted(image) } catch {
                    logger.warning(
                        "an image used by containers is not mounted",
                        metadata: ["manifest": "\(image.manifest)", "error": "\(error)"])
                }
            }
            if try await !restoreLayers() { retryLater() }
            let count = try await cleanUp()
            if count > 0 { logger.info("leftover snapshot directories removed", metadata: ["count": "\(count)"]) }
        } catch { logger.warning("the node may not match the snapshot ledger", metadata: ["error": "\(error)"]) }
    }

    private func retryLater() {
        state.retry.withLock { retry in
            retry = Task {
                while (try? await Task.sleep(for: Self.retryInterval)) != nil {
                    if await tolerating("cannot restore layers", { try await restoreLayers() }) == true { return }
                }
            }
        }
    }

    /// Adds the layers that chunkgate lacks, such as all those of a release that mounted whole images. Fetches nothing.
    /// - Returns: false if another attempt may add more.
    private func restoreLayers() async throws -> Bool {
        var all: [SnapshotRecord] = []
        try await service.list([]) { all += $0 }
        let byName: [String: SnapshotRecord] = Dictionary(all.map { ($0.name, $0) }) { first, _ in first }
        let present: Set<UInt64> = Set(try await host.directories())
        let layers: [SnapshotRecord] = all.filter(\.isLayer)
        // This protects all their images at once, while the file systems take their time. The next loop reports errors.
        for image in layers.filter({ !present.contains($0.id) }).compactMap(\.image) {
            try? await host.findLayer(image)
        }
        var isDone: Bool = true
        for layer in layers {
            let chain: [SnapshotRecord] = Array(
                sequence(first: layer) { $0.parent.flatMap { byName[$0] } }.prefix(SnapshotLedger.maxDepth))
            let stack = LayerStack(records: chain, host: host)
            var failure: SnapshotError?
            do throws(SnapshotError) { try await stack.addFirst(isRestored: true) } catch { failure = error }
            guard let failure else { continue }
            do { _ = try await ledger.record(layer.name) } catch {
                // containerd may have removed it meanwhile. The caller removes such a layer again.
                if (error as? SnapshotError)?.code == .notFound { continue }
                ToleratedErrors.note("cannot read the record of a layer", error)
            }
            isDone = isDone && failure.code == .notFound
            logger.warning(
                "a layer used by containers is not available",
                metadata: ["layer": "\(layer.name)", "image": "\(layer.image?.reference ?? "")", "error": "\(failure)"])
        }
        state.noteOrphans()
        return isDone
    }
}

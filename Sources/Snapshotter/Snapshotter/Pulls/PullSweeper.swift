internal import ChunkCore
internal import Concurrency
internal import LinuxSystem
internal import Logging
internal import NIOCore
internal import Synchronization

/// Frees the space of the pulls that containerd has given up. Thread-safe.
///
/// containerd does not tell a snapshotter that a pull is over. It only removes the snapshots that it has recorded, and a
/// pull that is canceled early has none. So a pull counts as abandoned once its call was canceled or its lease is gone.
/// `UnfinishedPulls` decides, and this class adds the clock and the I/O. Ending a pull too early is safe: its next
/// `Prepare` asks chunkd again.
final class PullSweeper: Sendable {
    private struct State {
        var pulls = UnfinishedPulls()
        /// The cleanups that are running. Attempts for their images and layers wait.
        var cleanups: [UnfinishedPulls.Cleanup] = []
    }

    /// The digests of a layer and of those above it, with commas (containerd, pkg/snapshotters/annotations).
    private static let remainingLayers: String = "containerd.io/snapshot/cri.image-layers"

    private let node: SnapshotNode
    private let state = Mutex(State())
    private let changes = Signal()
    private let started: ContinuousClock.Instant = .now

    init(node: SnapshotNode) { self.node = node }

    private var now: Duration { started.duration(to: .now) }

    private func key(of target: LayerTarget) -> UnfinishedPulls.Key? {
        Caller.containerd.map { UnfinishedPulls.Key(caller: $0, manifest: target.manifest) }
    }

    /// Notes a `Prepare`, and returns `fetch` with the bookkeeping for its attempt.
    func watch(
        _ target: LayerTarget, _ labels: [String: String], in ledger: SnapshotLedger,
        _ fetch: @escaping PendingLayers.Fetch
    ) -> PendingLayers.Fetch {
        guard let key = key(of: target) else { return fetch }
        let isLast = labels[Self.remainingLayers]?.contains(",") == false
        state.withLock { $0.pulls.notePrepare(key, layer: target.name, isLastLayer: isLast, now: now) }
        changes.wake()
        return { try await self.attempt(key, layer: target.name, ledger, fetch) }
    }

    private func attempt(
        _ key: UnfinishedPulls.Key, layer: String, _ ledger: SnapshotLedger, _ fetch: PendingLayers.Fetch
    ) async throws -> Bool {
        let isCanceled = Monitor(false)
        Caller.departure?.whenComplete { _ in isCanceled.update { $0 = true } }
        state.withLock { $0.pulls.beginAttempt(key) }
        await changes.wait {
            state.withLock { !$0.cleanups.contains { $0.key.manifest == key.manifest || $0.orphan == layer } }
        }
        var isNew = false
        do { _ = try await ledger.record(layer) } catch { isNew = (error as? SnapshotError)?.code == .notFound }
        var isProvided = false
        defer {
            let outcome: UnfinishedPulls.Outcome =
                isCanceled.withLock { $0 } ? .canceled : isProvided ? .provided : .other
            state.withLock { $0.pulls.endAttempt(key, layer: layer, isNew: isNew && isProvided, outcome, now: now) }
        }
        isProvided = try await fetch()
        return isProvided
    }

    /// Call it before containerd is shown a snapshot.
    func noteListed(_ name: String) { state.withLock { $0.pulls.noteListed(name) } }

    func run(_ service: SnapshotService) async throws {
        while await changes.wait(until: { state.withLock { !$0.pulls.isEmpty } }) {
            try await Task.sleep(for: UnfinishedPulls.grace / 2)
            var leases: [(key: UnfinishedPulls.Key, exists: Bool?)] = []
            for key in state.withLock({ $0.pulls.idle(at: now) }) { leases.append((key, await hasLease(key.caller))) }
            let cleanups = state.withLock { state in
                state.cleanups = state.pulls.abandon(at: now) { key in leases.first { $0.key == key }?.exists }
                return state.cleanups
            }
            for cleanup in cleanups {
                if let orphan = cleanup.orphan { await remove(orphan, in: service) }
                if cleanup.endsPull { await endPull(of: cleanup.key.manifest, service.ledger) }
                state.withLock { _ = $0.cleanups.removeFirst() }
                changes.wake()
            }
        }
    }

    /// Nil if the caller has named no lease, or containerd cannot be asked.
    private func hasLease(_ caller: ContainerdCaller) async -> Bool? {
        guard caller.process > 0, let id = caller.lease,
            let lease = GateProtocol.ContainerdLease(namespace: caller.namespace, id: id)
        else { return nil }
        do throws(SnapshotError) {
            try await node.ask(.findLease(process: UInt32(caller.process), lease))
            return true
        } catch { return error.code == .notFound ? false : nil }
    }

    private func endPull(of manifest: Digest, _ ledger: SnapshotLedger) async {
        await node.endPull(of: manifest)
        // A native image is mounted before it has a snapshot. One that is not mounted has no reservation, and stays for
        // a retry.
        let image = SnapshotRecord.Image(manifest: manifest, reference: "")
        do {
            let answer = try await node.ask(
                .openImage(manifest: manifest, mount: false, blobCount: 0), within: SnapshotNode.slowCall)
            guard case .image(let info) = answer, info.mounted, try await !ledger.hasSnapshots(of: image) else {
                return
            }
            try await node.release(image)
        } catch {
            if (error as? SnapshotError)?.code != .notFound {
                ToleratedErrors.note("cannot release the image of a canceled pull", error)
            }
        }
    }

    private func remove(_ name: String, in service: SnapshotService) async {
        do { try await service.remove(name) } catch {
            // containerd's collector removes it too, if it runs for another reason.
            if (error as? SnapshotError)?.code != .notFound {
                ToleratedErrors.note("cannot remove the layer of a canceled pull", error)
            }
        }
    }
}

internal import ChunkCore
internal import Concurrency
internal import LinuxSystem
internal import Logging
internal import NIOCore
internal import NIOPosix
internal import Synchronization

/// Moves the wait for a slow layer from `Prepare`, where containerd holds a lock that every container needs, to the
/// `Stat` that follows it. `PendingTable` decides. Thread-safe.
final class PendingLayers: Sendable {
    private struct State {
        var table = PendingTable()
        var lastAttempt: Int = 0
        /// Completing a promise ends the attempt's wait for chunkd.
        var running: [Int: EventLoopPromise<Void>] = [:]
        /// Of the attempts whose `Prepare` has not returned.
        var outcomes: [Int: PendingTable.Outcome] = [:]
        var preparing: Set<Int> = []
    }

    /// Time for which `Prepare` waits for a layer.
    static let prepareLimit: Duration = .seconds(1)
    /// A pull whose `Stat` has not come after this time was canceled before it.
    private static let statLimit: Duration = .seconds(10)

    private let ledger: SnapshotLedger
    private let host: any PullHost
    private let logger: Logger
    private let now: @Sendable () -> Int64
    private let state = Mutex(State())
    private let changes = Signal()

    init(ledger: SnapshotLedger, host: any PullHost, logger: Logger, now: @escaping @Sendable () -> Int64) {
        self.ledger = ledger
        self.host = host
        self.logger = logger
        self.now = now
    }

    /// Reads what an earlier process has left. Call it before serving.
    func restore() async {
        do {
            for (key, since) in try await ledger.pendingLayers(since: now() - PendingTable.failureTime) {
                state.withLock { $0.table.restore(key, since: since) }
            }
        } catch { logger.warning("the layers of interrupted pulls cannot be read", metadata: ["error": "\(error)"]) }
    }

    /// The record that containerd looks for after `Prepare`; nil unless the layer is pending for the caller.
    func record(_ name: String) -> SnapshotRecord? {
        Caller.containerd.flatMap { caller in state.withLock { $0.table.record(of: caller.key(name)) } }
    }

    /// Throws if the layer is pending for the caller. The ledger may have it for another of containerd's namespaces.
    func requireAbsent(_ name: String) throws(SnapshotError) {
        guard let caller = Caller.containerd, state.withLock({ $0.table.phase(of: caller.key(name)) }) != nil else {
            return
        }
        throw Self.notFound(name)
    }

    private static func notFound(_ name: String) -> SnapshotError {
        SnapshotError(.notFound, "snapshot \(name) does not exist: its layer has not been pulled")
    }

    // MARK: - Prepare

    /// Runs `attempt`, which adds a layer to the ledger. True if it has, or if the layer is now pending.
    func provide(
        _ record: SnapshotRecord, of target: LayerTarget, _ attempt: @escaping @Sendable () async throws -> Bool
    ) async throws -> Bool {
        guard let caller: ContainerdCaller = Caller.containerd, target.chain != nil else { return try await attempt() }
        let key: PendingTable.Key = caller.key(record.name)
        // Otherwise the removal might hit the record that follows this call.
        let isSettled: @Sendable () -> Bool = { [self] in state.withLock { $0.table.phase(of: key) != .removing } }
        guard await changes.wait(atMost: Self.prepareLimit, until: isSettled) else { return false }
        if let verdict = state.withLock({ $0.table.takeVerdict(for: target.manifest, at: key, now: now()) }) {
            return try verdict.get()
        }
        let number: Int = begin(attempt, of: target.manifest, at: key)
        defer { state.withLock { _ = ($0.preparing.remove(number), $0.outcomes.removeValue(forKey: number)) } }
        let hasEnded: @Sendable () -> Bool = { [self] in state.withLock { $0.outcomes[number] != nil } }
        let isSlow: Bool = await Caller.waits { [changes] in
            await !changes.wait(atMost: Self.prepareLimit, until: hasEnded) && !Task.isCancelled
        }
        if isSlow, await host.reaches(caller.process) {
            await mark(key, since: record.created)
            let isPending: Bool = state.withLock { state in
                guard state.outcomes[number] == nil, state.table.phase(of: key) != .removing else { return false }
                state.table.add(attempt: number, for: record, at: key, hasLease: caller.hasLease)
                return true
            }
            if isPending {
                Task {
                    try await Task.sleep(for: Self.statLimit)
                    if state.withLock({ $0.table.abandon(attempt: number, at: key) }) { stop([number]) }
                }
                return true
            }
            await unmark(key)
            guard hasEnded() else {
                stop([number])
                return false
            }
        }
        if !hasEnded(), await !Caller.waits(for: { [changes] in await changes.wait(until: hasEnded) }) {
            stop([number])
            await changes.wait(until: hasEnded)
        }
        return try state.withLock { $0.outcomes[number] }?.get() ?? false
    }

    private func begin(
        _ attempt: @escaping @Sendable () async throws -> Bool, of manifest: Digest, at key: PendingTable.Key
    ) -> Int {
        let end: EventLoopPromise<Void> = RPCServer.threads.next().makePromise()
        let number: Int = state.withLock { state in
            state.lastAttempt += 1
            state.running[state.lastAttempt] = end
            state.preparing.insert(state.lastAttempt)
            return state.lastAttempt
        }
        Task {
            let outcome: PendingTable.Outcome
            do {
                outcome = .success(try await Caller.$departure.withValue(end.futureResult, operation: attempt))
            } catch { outcome = .failure(error as? SnapshotError ?? SnapshotError(.unavailable, "\(error)")) }
            let others: Set<Int>? = state.withLock { state in
                if state.preparing.contains(number) { state.outcomes[number] = outcome }
                return state.table.end(attempt: number, of: manifest, at: key, outcome)
            }
            changes.wake()
            stop((others ?? []).union([number]))
            if others != nil { await unmark(key) }
        }
        return number
    }

    private func stop(_ attempts: Set<Int>) {
        for end in state.withLock({ state in attempts.compactMap { state.running.removeValue(forKey: $0) } }) {
            end.succeed()
        }
    }

    /// Without the mark, a crash only blocks the layer's pulls until containerd has collected its record.
    private func mark(_ key: PendingTable.Key, since: Int64) async {
        do { try await ledger.notePending(key, since: since) } catch {
            logger.warning("a pending layer is not recorded", metadata: ["layer": "\(key.name)", "error": "\(error)"])
        }
    }

    private func unmark(_ key: PendingTable.Key) async {
        guard state.withLock({ $0.table.phase(of: key) }) == nil else { return }
        // A mark that stays is ignored beside the layer's row, and expires.
        await tolerating("cannot remove the mark of a pending layer") { try await ledger.forgetPending(key) }
    }

    // MARK: - Stat

    /// Returns when the ledger can answer for a snapshot. Throws `notFound` if the layer is pending and the caller is no
    /// pull, or if chunkd has given it up. containerd's record is then gone, so a pull calls `Prepare` again.
    func awaitLayer(_ name: String) async throws(SnapshotError) {
        guard let caller: ContainerdCaller = Caller.containerd else { return }
        let arrival: PendingTable.Arrival = state.withLock {
            $0.table.arrive(at: caller.key(name), hasLease: caller.hasLease, now: now())
        }
        guard case .wait(let entry) = arrival else {
            if arrival == .hide { throw Self.notFound(name) }
            return
        }
        defer { state.withLock { $0.table.leave(entry) } }
        let phase: @Sendable () -> PendingTable.Phase = { [self] in state.withLock { $0.table.phase(of: entry) } }
        let isAbandoned: Bool = await !Caller.waits { [changes] in await changes.wait { phase() != .fetching } }
        if isAbandoned {
            guard let attempts = state.withLock({ $0.table.attemptsOfLastWaiter(entry) }) else {
                throw Self.notFound(name)
            }
            stop(attempts)
            await changes.wait { phase() != .fetching }
        }
        if state.withLock({ $0.table.beginRemoval(entry) }) {
            await remove(entry, name, from: caller, isAbandoned: isAbandoned)
        }
        await changes.wait { phase() != .removing }
        guard phase() == .provided else { throw Self.notFound(name) }
    }

    private func remove(_ entry: Int, _ name: String, from caller: ContainerdCaller, isAbandoned: Bool) async {
        var hasSucceeded: Bool = true
        do throws(SnapshotError) { try await host.removeRecord(name, from: caller) } catch {
            hasSucceeded = false
            // After a cancellation containerd may be gone, and the next pull removes the record.
            logger.log(
                level: isAbandoned ? .info : .error, "containerd still lists a layer that was not pulled",
                metadata: ["layer": "\(name)", "error": "\(error)"])
        }
        state.withLock {
            $0.table.endRemoval(entry, hasSucceeded: hasSucceeded, isAbandoned: isAbandoned, now: now())
        }
        changes.wake()
        await unmark(caller.key(name))
    }
}

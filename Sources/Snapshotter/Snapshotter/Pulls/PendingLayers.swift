internal import ChunkCore
internal import Concurrency
internal import LinuxSystem
internal import Logging
internal import NIOCore
internal import NIOPosix
internal import Synchronization

/// Lets a pull wait for a slow layer without blocking the node's other containers. Thread-safe.
///
/// containerd pulls a layer with three calls of its snapshotter. `Prepare` answers `ALREADY_EXISTS` if chunkd provides
/// the layer, and otherwise containerd downloads and unpacks it. After `ALREADY_EXISTS`, containerd finds the snapshot
/// with `List`, writes its own record of it, and calls `Stat`. During `Prepare` it holds a lock that every new container
/// may need, and during `Stat` it holds none. So `Prepare` starts an *attempt*, a task that has the agent fetch the layer
/// and commits it to the ledger, this snapshotter's database. If that takes more than a second, `Prepare` answers
/// `ALREADY_EXISTS` anyway, and the pull waits in `Stat`. The layer is then *pending*: containerd has a record of it, and
/// the ledger has none yet.
///
///     fetching ── an attempt succeeds ──▶ committed    `Stat` returns the snapshot
///        │ an attempt fails or leaves the layer to containerd, or all pulls are gone
///        ▼
///     failed ── a `Stat` ──▶ removing ──▶ removed      `Stat` returns `NOT_FOUND`
///        ▲                      │
///        └─ the removal fails ──┘
///
/// After `NOT_FOUND` the pull calls `Prepare` again, and gets the failure at once: an error, or the answer that
/// containerd has to unpack the layer. Concurrent pulls of one layer each have an attempt, and the first to end decides.
///
/// Invariants:
/// - No `Stat` succeeds and no snapshot is based on a layer before the ledger has it.
/// - A layer becomes pending only if containerd's record of it can be removed again. A record that stayed after a
///   failure would make every later pull skip `Prepare` and fail. Otherwise `Prepare` waits for the whole attempt.
/// - Only a `Stat` removes that record, since only a `Stat` proves that containerd has written it. No `Prepare` makes the
///   layer pending during the removal, which could hit the new record.
/// - A layer is noted on disk, if possible, before it becomes pending. After a crash, a recent note makes it `failed`, so
///   the next `Stat` cleans up.
///
/// `PendingTable` is the state machine above, with an entry for each layer and namespace of containerd. This class adds
/// the tasks, the waits and the I/O, and wakes the waiters after each change that they may be waiting for.
final class PendingLayers: Sendable {
    /// True if the ledger has the layer now, and false if containerd has to unpack it.
    typealias Fetch = @Sendable () async throws -> Bool
    private typealias AttemptID = Int

    /// What a `Prepare` knows of its attempt.
    private enum Progress {
        case running
        case ended(PendingTable.Outcome)
    }

    /// How a wait has ended.
    private enum WaitResult {
        case finished
        case timedOut
        /// containerd has canceled the call, or has disconnected.
        case canceled
    }

    private struct State {
        var table = PendingTable()
        var lastAttempt: AttemptID = 0
        /// Of the running attempts. Completing one cancels the attempt's wait for chunkd, and the attempt then ends.
        var cancellations: [AttemptID: EventLoopPromise<Void>] = [:]
        /// Of the attempts whose `Prepare` has not returned. The others report only to the table.
        var progress: [AttemptID: Progress] = [:]

        func outcome(of attempt: AttemptID) -> PendingTable.Outcome? {
            guard case .ended(let outcome) = progress[attempt] else { return nil }
            return outcome
        }
    }

    /// Time for which `Prepare` waits for a layer.
    static let prepareLimit: Duration = .seconds(1)
    /// A pull whose `Stat` has not come after this time was canceled before it.
    private static let statLimit: Duration = .seconds(10)

    private let ledger: SnapshotLedger
    private let host: any PullHost
    private let logger: Logger
    /// Nanoseconds since 1970.
    private let now: @Sendable () -> Int64
    private let state = Mutex(State())
    /// Its waits check their condition again at each `wake`, and return whether it holds.
    private let changes = Signal()

    init(ledger: SnapshotLedger, host: any PullHost, logger: Logger, now: @escaping @Sendable () -> Int64) {
        self.ledger = ledger
        self.host = host
        self.logger = logger
        self.now = now
    }

    // MARK: - Prepare

    /// Serves the `Prepare` of a layer.
    /// - Parameter record: what `List` shows while the layer is pending.
    /// - Returns: true if the layer is committed or pending, and false if containerd has to unpack it.
    func provide(_ record: SnapshotRecord, of target: LayerTarget, _ fetch: @escaping Fetch) async throws -> Bool {
        // Only containerd calls `Stat` next, and it names layers by their chain IDs.
        guard let caller = Caller.containerd, target.chain != nil else { return try await fetch() }
        let key = caller.key(record.name)
        let hasNoRemoval = await changes.wait(atMost: Self.prepareLimit) { [self] in phase(of: key) != .removing }
        // The removal is taking too long, so containerd unpacks the layer.
        guard hasNoRemoval else { return false }
        if let failure = state.withLock({ $0.table.takeRetryOutcome(for: target.manifest, at: key, now: now()) }) {
            return try failure.get()
        }

        let attempt = startAttempt(fetch, of: target.manifest, at: key)
        defer { state.withLock { $0.progress[attempt] = nil } }
        let wait = await waitInCall(atMost: Self.prepareLimit) { [self] in hasEnded(attempt) }
        if wait == .timedOut, await host.canRemoveRecords(of: caller.process) {
            if await makePending(record, attempt: attempt, for: caller) { return true }
            // Unless the attempt has just ended, another pull's `Stat` has begun a removal.
            guard hasEnded(attempt) else {
                cancel([attempt])
                return false
            }
        }
        return try await awaitOutcome(of: attempt)
    }

    /// False if the attempt has ended meanwhile, or if containerd's record of the layer is being removed.
    private func makePending(_ record: SnapshotRecord, attempt: AttemptID, for caller: ContainerdCaller) async -> Bool {
        let key = caller.key(record.name)
        await noteOnDisk(key, since: record.created)
        let isPending = state.withLock { state in
            guard state.outcome(of: attempt) == nil, state.table.phase(of: key) != .removing else { return false }
            state.table.add(attempt: attempt, for: record, at: key, hasLease: caller.hasLease)
            return true
        }
        guard isPending else {
            await removeNoteUnlessPending(key)
            return false
        }
        Task {
            try await Task.sleep(for: Self.statLimit)
            let hasFailed = state.withLock { $0.table.failIfUnawaited(attempt: attempt, at: key) }
            if hasFailed { cancel([attempt]) }
        }
        return true
    }

    /// Waits in `Prepare`, without a time limit. A canceled call cancels its attempt, and still waits for its end.
    private func awaitOutcome(of attempt: AttemptID) async throws -> Bool {
        let isOver: @Sendable () -> Bool = { [self] in hasEnded(attempt) }
        if !isOver(), await waitInCall(until: isOver) == .canceled {
            cancel([attempt])
            await changes.wait(until: isOver)
        }
        let outcome = state.withLock { $0.outcome(of: attempt) }
        return try outcome?.get() ?? false
    }

    // MARK: - Attempts

    /// The attempt may outlive its `Prepare`, so its waits follow its own cancellation instead of the call's.
    private func startAttempt(_ fetch: @escaping Fetch, of manifest: Digest, at key: PendingTable.Key) -> AttemptID {
        let cancellation = RPCServer.threads.next().makePromise(of: Void.self)
        let attempt = state.withLock { state in
            state.lastAttempt += 1
            state.cancellations[state.lastAttempt] = cancellation
            state.progress[state.lastAttempt] = .running
            return state.lastAttempt
        }
        Task {
            let outcome: PendingTable.Outcome
            do {
                // The fetch takes the attempt's cancellation, not the end of the call, for its caller's departure.
                outcome = .success(try await Caller.$departure.withValue(cancellation.futureResult, operation: fetch))
            } catch {
                outcome = .failure(error as? SnapshotError ?? SnapshotError(.unavailable, "\(error)"))
            }
            await finish(attempt, of: manifest, at: key, with: outcome)
        }
        return attempt
    }

    private func finish(
        _ attempt: AttemptID, of manifest: Digest, at key: PendingTable.Key, with outcome: PendingTable.Outcome
    ) async {
        // The layer's other attempts, if this one has made a pending layer `committed` or `failed`.
        let superseded: Set<AttemptID>? = state.withLock { state in
            if state.progress[attempt] != nil { state.progress[attempt] = .ended(outcome) }
            return state.table.end(attempt: attempt, of: manifest, at: key, outcome)
        }
        changes.wake()
        // NIO requires that every promise is completed, so this attempt's own is too.
        cancel((superseded ?? []).union([attempt]))
        if superseded != nil { await removeNoteUnlessPending(key) }
    }

    private func cancel(_ attempts: Set<AttemptID>) {
        let cancellations = state.withLock { state in
            attempts.compactMap { state.cancellations.removeValue(forKey: $0) }
        }
        for cancellation in cancellations { cancellation.succeed() }
    }

    private func hasEnded(_ attempt: AttemptID) -> Bool { state.withLock { $0.outcome(of: attempt) != nil } }

    // MARK: - Stat

    /// Returns when the ledger can answer the `Stat` of a snapshot, which is at once unless that is a pending layer.
    ///
    /// containerd also calls `Stat` to list snapshots, which should not wait for a download. A `Stat` counts as a pull's if
    /// it carries a containerd lease, follows a `Prepare` that had no lease, or immediately repeats a `Stat`.
    /// - Throws: `notFound` if the layer is pending and the caller is no pull, or if the layer has failed.
    func awaitLayer(_ name: String) async throws(SnapshotError) {
        guard let caller = Caller.containerd else { return }
        let decision = state.withLock {
            $0.table.beginStat(at: caller.key(name), hasLease: caller.hasLease, now: now())
        }
        switch decision {
        case .notPending: return
        case .notFound: throw Self.notFound(name)
        case .wait(let entry):
            defer { state.withLock { $0.table.endStat(entry) } }
            guard await awaitCommit(of: entry, name, for: caller) else { throw Self.notFound(name) }
        }
    }

    /// Returns whether the layer was committed. It follows the entry and not the name, under which a later pull may have
    /// another entry by now.
    private func awaitCommit(of entry: PendingTable.EntryID, _ name: String, for caller: ContainerdCaller) async -> Bool
    {
        let isFetchOver: @Sendable () -> Bool = { [self] in phase(of: entry) != .fetching }
        let wait = await waitInCall(until: isFetchOver)
        if wait == .canceled {
            // The download continues for other pulls. The last one ends it, and stays to clean up.
            guard let attempts = state.withLock({ $0.table.attemptsOfLastWaiter(entry) }) else { return false }
            cancel(attempts)
            await changes.wait(until: isFetchOver)
        }
        // If the layer has failed, the first waiter removes containerd's record, and the others wait for that.
        if state.withLock({ $0.table.beginRemoval(entry) }) {
            await removeRecord(of: entry, name, from: caller, isCanceled: wait == .canceled)
        }
        await changes.wait { [self] in phase(of: entry) != .removing }
        return phase(of: entry) == .committed
    }

    /// - Parameter isCanceled: whether the pull was canceled. It calls `Prepare` no more, so no outcome is kept for it.
    private func removeRecord(
        of entry: PendingTable.EntryID, _ name: String, from caller: ContainerdCaller, isCanceled: Bool
    ) async {
        var hasSucceeded = true
        do throws(SnapshotError) {
            try await host.removeRecord(name, from: caller)
        } catch {
            hasSucceeded = false
            // After a cancellation containerd may be gone, and the next pull removes the record.
            logger.log(
                level: isCanceled ? .info : .error, "containerd still lists a layer that was not pulled",
                metadata: ["layer": "\(name)", "error": "\(error)"])
        }
        state.withLock { $0.table.endRemoval(entry, hasSucceeded: hasSucceeded, isCanceled: isCanceled, now: now()) }
        changes.wake()
        await removeNoteUnlessPending(caller.key(name))
    }

    // MARK: - Other calls

    /// What `List` shows for a layer that is pending in the caller's namespace; nil for any other.
    func record(_ name: String) -> SnapshotRecord? {
        guard let caller = Caller.containerd else { return nil }
        return state.withLock { $0.table.record(of: caller.key(name)) }
    }

    /// Throws if the layer is pending in the caller's namespace. The ledger may have it for another namespace.
    func requireNotPending(_ name: String) throws(SnapshotError) {
        guard let caller = Caller.containerd else { return }
        if phase(of: caller.key(name)) != nil { throw Self.notFound(name) }
    }

    // MARK: - Recovery after a crash

    /// Enters the layers that were pending in an earlier process as `failed`. Call it before serving.
    func restore() async {
        do {
            for (key, since) in try await ledger.pendingLayers(since: now() - PendingTable.failureTime) {
                state.withLock { $0.table.restore(key, since: since) }
            }
        } catch {
            logger.warning("the layers of interrupted pulls cannot be read", metadata: ["error": "\(error)"])
        }
    }

    /// Best effort: without the note, a crash only blocks the layer's pulls until containerd has collected its record.
    private func noteOnDisk(_ key: PendingTable.Key, since: Int64) async {
        do {
            try await ledger.notePending(key, since: since)
        } catch {
            logger.warning("a pending layer is not recorded", metadata: ["layer": "\(key.name)", "error": "\(error)"])
        }
    }

    /// Best effort: a note that stays is ignored once the ledger has the layer, and expires.
    private func removeNoteUnlessPending(_ key: PendingTable.Key) async {
        guard phase(of: key) == nil else { return }
        await tolerating("cannot remove the note of a pending layer") { try await ledger.forgetPending(key) }
    }

    // MARK: - Helpers

    /// Nil unless the layer is pending: `fetching`, `failed` or `removing`.
    private func phase(of key: PendingTable.Key) -> PendingTable.Phase? { state.withLock { $0.table.phase(of: key) } }

    private func phase(of entry: PendingTable.EntryID) -> PendingTable.Phase {
        state.withLock { $0.table.phase(of: entry) }
    }

    /// Waits for a condition while containerd's current call lasts. A cancellation of the call ends only this wait.
    private func waitInCall(
        atMost limit: Duration? = nil, until condition: @escaping @Sendable () -> Bool
    ) async -> WaitResult {
        await Caller.waits { [changes] in
            if await changes.wait(atMost: limit, until: condition) { return .finished }
            return Task.isCancelled ? .canceled : .timedOut
        }
    }

    private static func notFound(_ name: String) -> SnapshotError {
        SnapshotError(.notFound, "snapshot \(name) does not exist: its layer has not been pulled")
    }
}

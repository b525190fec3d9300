internal import ChunkCore

/// The layers that containerd has recorded although they are still being fetched, and the calls that wait for them:
/// docs/internals/formats/containerd.md, "Pending layers". A value. Times are nanoseconds since 1970.
struct PendingTable {
    typealias EntryID = Int

    struct Key: Hashable, Sendable {
        let namespace: String
        let name: String
    }

    enum Phase: Equatable {
        case fetching
        /// The ledger has the layer.
        case committed
        /// An attempt has failed, and containerd still has its record.
        case failed
        case removing
        /// containerd has forgotten the layer.
        case removed
    }

    /// What a `Stat` has to do.
    enum StatDecision: Equatable {
        /// The layer is not pending, so the ledger answers.
        case notPending
        /// The caller is not a pull, and must neither wait nor see the layer.
        case notFound
        /// The caller waits for this entry, and then calls `endStat`.
        case wait(EntryID)
    }

    /// Whether chunkd provides the layer; false if containerd has to unpack it.
    typealias Outcome = Result<Bool, SnapshotError>

    private struct Entry {
        let key: Key
        /// Nil if its pull is known to be over.
        var record: SnapshotRecord?
        let since: Int64
        var phase: Phase
        var attempts: Set<Int> = []
        /// By the manifest of the attempt.
        var errors: [Digest: SnapshotError] = [:]
        var waiters: Int = 0
        /// Pulls without a lease whose `Stat` has not come yet.
        var announced: Int = 0
        /// The calls without a lease that were refused in quick succession, and the time of the last.
        var hidden: (count: Int, time: Int64) = (0, 0)
        /// The next such call is taken for a pull. Where pulls have leases, the second is more likely a listing.
        var maxHidden: Int = 2
    }

    /// The answers for the pulls that repeat `Prepare` after a removal.
    private struct RetryOutcome {
        let errors: [Digest: SnapshotError]
        let end: Int64
        var pulls: Int
    }

    private static let second: Int64 = 1_000_000_000
    /// A pull repeats a `Stat` at once. containerd's statistics repeat it after ten seconds.
    private static let repeatTime: Int64 = 3 * second
    private static let retryTime: Int64 = 10 * second
    /// The lease of a pull that died keeps containerd's record for a day.
    static let failureTime: Int64 = 48 * 3600 * second

    private var entries: [EntryID: Entry] = [:]
    private var current: [Key: EntryID] = [:]
    private var retryOutcomes: [Key: RetryOutcome] = [:]
    private var lastEntry: EntryID = 0

    func phase(of key: Key) -> Phase? { current[key].map(phase) }
    func phase(of entry: EntryID) -> Phase { entries[entry]?.phase ?? .removed }
    /// What containerd finds when it looks for the layer.
    func record(of key: Key) -> SnapshotRecord? { current[key].flatMap { entries[$0]?.record } }
    var isEmpty: Bool { entries.isEmpty }

    // MARK: - Attempts

    /// Notes a layer that was pending when an earlier process ended.
    mutating func restore(_ key: Key, since: Int64) {
        if current[key] == nil { insert(Entry(key: key, record: nil, since: since, phase: .failed)) }
    }

    /// Makes a layer pending, or adds an attempt to one that is.
    mutating func add(attempt: Int, for record: SnapshotRecord, at key: Key, hasLease: Bool) {
        for (number, entry) in entries
        where entry.phase == .failed && record.created - entry.since > Self.failureTime {
            close(number, as: .removed)
        }
        if let old = current[key], phase(of: old) != .fetching { close(old, as: .removed) }
        let number =
            current[key] ?? insert(Entry(key: key, record: record, since: record.created, phase: .fetching))
        entries[number]?.attempts.insert(attempt)
        guard !hasLease else { return }
        entries[number]?.announced += 1
        entries[number]?.maxHidden = 1
    }

    /// Notes the end of any attempt, pending or not. One success is enough, since the gate has verified the layer's name.
    /// So is one failure: its pull must not wait for another image, which may be false or abandoned.
    /// - Returns: the attempts that are no longer needed; nil unless this one has ended the wait for a pending layer.
    mutating func end(attempt: Int, of manifest: Digest, at key: Key, _ outcome: Outcome) -> Set<Int>? {
        guard let number = current[key], let entry: Entry = entries[number], entry.phase != .removing else {
            return nil
        }
        if outcome == .success(true) {
            close(number, as: .committed)
        } else {
            guard entry.attempts.contains(attempt) else { return nil }
            if case .failure(let error) = outcome { entries[number]?.errors[manifest] = error }
            entries[number]?.attempts = []
            entries[number]?.phase = .failed
        }
        return entry.attempts.subtracting([attempt])
    }

    /// The answer to a `Prepare` that follows a removal; nil for any other. containerd tries only three times, so
    /// a pull that merely waited for another's attempt also unpacks the layer.
    mutating func takeRetryOutcome(for manifest: Digest, at key: Key, now: Int64) -> Outcome? {
        retryOutcomes = retryOutcomes.filter { $0.value.pulls > 0 && now <= $0.value.end }
        guard let retry: RetryOutcome = retryOutcomes[key] else { return nil }
        retryOutcomes[key]?.pulls -= 1
        return retry.errors[manifest].map(Outcome.failure) ?? .success(false)
    }

    // MARK: - Waiting

    mutating func beginStat(at key: Key, hasLease: Bool, now: Int64) -> StatDecision {
        guard let number = current[key], var entry: Entry = entries[number] else { return .notPending }
        defer { entries[number] = entry }
        if now - entry.hidden.time > Self.repeatTime { entry.hidden.count = 0 }
        if !hasLease, entry.announced > 0 {
            entry.announced -= 1
        } else if !hasLease, entry.phase == .fetching, entry.hidden.count < entry.maxHidden {
            entry.hidden = (entry.hidden.count + 1, now)
            return .notFound
        }
        entry.waiters += 1
        return .wait(number)
    }

    /// The attempts to stop when a waiter's pull is cancelled: all if it is the only one, and otherwise nil.
    func attemptsOfLastWaiter(_ number: EntryID) -> Set<Int>? {
        entries[number].flatMap { $0.waiters == 1 && $0.announced == 0 ? $0.attempts : nil }
    }

    /// Gives a layer up if this is its only attempt, and no `Stat` waits for it. Returns whether it did.
    mutating func failIfUnawaited(attempt: Int, at key: Key) -> Bool {
        guard let number = current[key], entries[number]?.attempts == [attempt], entries[number]?.waiters == 0 else {
            return false
        }
        entries[number] = entries[number].map { Entry(key: key, record: nil, since: $0.since, phase: .failed) }
        return true
    }

    mutating func endStat(_ number: EntryID) {
        entries[number]?.waiters -= 1
        dropIfUnused(number)
    }

    // MARK: - Removing

    /// Whether the caller has to remove containerd's record. Only a `Stat` proves that containerd has written it.
    mutating func beginRemoval(_ number: EntryID) -> Bool {
        guard phase(of: number) == .failed else { return false }
        entries[number]?.phase = .removing
        return true
    }

    /// - Parameter isCanceled: the pull was cancelled, so it will not ask again.
    mutating func endRemoval(_ number: EntryID, hasSucceeded: Bool, isCanceled: Bool, now: Int64) {
        guard let entry: Entry = entries[number], entry.phase == .removing else { return }
        // The outcome of a cancelled attempt says nothing about the next one.
        if isCanceled { entries[number]?.record = nil }
        guard hasSucceeded else {
            entries[number]?.phase = .failed
            return
        }
        if entry.record != nil, !isCanceled {
            retryOutcomes[entry.key] = RetryOutcome(
                errors: entry.errors, end: now + Self.retryTime, pulls: entry.waiters + entry.announced)
        }
        close(number, as: .removed)
    }

    @discardableResult
    private mutating func insert(_ entry: Entry) -> EntryID {
        lastEntry += 1
        entries[lastEntry] = entry
        current[entry.key] = lastEntry
        return lastEntry
    }

    private mutating func close(_ number: EntryID, as phase: Phase) {
        guard let key: Key = entries[number]?.key else { return }
        assert(current[key] == number)
        current[key] = nil
        entries[number]?.phase = phase
        dropIfUnused(number)
    }

    private mutating func dropIfUnused(_ number: EntryID) {
        guard let entry: Entry = entries[number], entry.waiters == 0, current[entry.key] != number else { return }
        entries[number] = nil
    }
}

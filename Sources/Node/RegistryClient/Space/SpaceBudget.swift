import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The one account of a disk's space. Downloads that a pod needs are only counted; optional data must fit. Thread-safe.
package final class SpaceBudget: Sendable {
    /// Space for a copy that is not written yet. The rest is returned when this ends. Thread-safe.
    package final class Reservation: Sendable {
        private let budget: SpaceBudget
        private let id: UInt64
        private let isRevocable: Bool

        fileprivate init(_ budget: SpaceBudget, isRevocable: Bool) {
            self.isRevocable = isRevocable
            self.budget = budget
            id = budget.begin([:])
        }

        deinit { budget.end(id) }

        /// Reserves at least these bytes in all. See `SpaceBudget.reserve`.
        package func grow(to bytes: UInt64, chunks: UInt64 = 0, isRequired: Bool = false) throws(SystemError) {
            let space = try FileSystemSpace(at: budget.directory)
            let fits: Bool = budget.withLedger { ledger in
                let more = SpaceLedger.Claim(copy: bytes - min(bytes, ledger.claims[id]?.copy ?? 0))
                let lacking: UInt64 = (isRequired ? ledger.forRequired : ledger)
                    .shortfall(for: more, chunks: chunks, free: space.free, total: space.total)
                guard lacking == 0 else { return false }
                if !isRequired, !isRevocable { ledger.claims[id]?.credit = nil }
                ledger.claims[id]?.isRevocable = isRevocable
                ledger.claims[id]?.update { $0.copy += more.copy }
                return true
            }
            guard fits else { throw SystemError(ENOSPC, "reserve space", budget.directory) }
        }

        /// Throws ENOSPC if the copy is revocable, and its next bytes no longer fit. It blocks.
        package func checkRoom(for bytes: UInt64) throws(SystemError) {
            guard isRevocable else { return }
            let space = try FileSystemSpace(at: budget.directory)
            let lacking: UInt64 = budget.withLedger {
                $0.forRevocable.shortfall(for: SpaceLedger.Claim(copy: bytes), free: space.free, total: space.total)
            }
            guard lacking == 0 else { throw SystemError(ENOSPC, "keep quota.minFree", budget.directory) }
        }

        /// Returns bytes that have been written, or never will be. By default, that is all of them.
        package func release(_ bytes: UInt64 = .max) {
            budget.withLedger { $0.claims[id]?.release(bytes) }
        }
    }

    /// A directory on the disk, which takes temporary files.
    package let directory: String
    private let ledger = Mutex(SpaceLedger(hydrationCredit: SpaceCredit()))
    private let started: ContinuousClock.Instant = .now
    private let lastID: Atomic<UInt64> = Atomic(0)

    package init(directory: String) { self.directory = directory }

    package func setMinFree(percent: Int) { withLedger { $0.minFreePercent = percent } }

    /// Returns the part of these bytes that is trusted: see `SpaceCredit`.
    @discardableResult
    package func noteHydration(unwritten: UInt64) -> UInt64 {
        withLedger { ledger in
            ledger.noteHydration(unwritten: unwritten)
            return ledger.trustedHydration
        }
    }

    /// What downloads and copies have yet to write.
    package func unwritten(on space: FileSystemSpace) -> UInt64 { withLedger { $0.unwritten(total: space.total) } }

    /// The bytes to free so that all that is promised leaves `quota.minFree`. It measures the disk.
    package func shortfall() throws(SystemError) -> UInt64 {
        let space = try FileSystemSpace(at: directory)
        return withLedger { $0.shortfall(for: SpaceLedger.Claim(copy: 1), free: space.free, total: space.total) }
    }

    private func withLedger<Value: Sendable>(_ body: (inout SpaceLedger) -> Value) -> Value {
        ledger.withLock { ledger in
            ledger.advance(to: started.duration(to: .now))
            return body(&ledger)
        }
    }

    // MARK: - Copies

    /// Measures the disk, and throws ENOSPC if the copy does not fit.
    /// - Parameters:
    ///   - chunks: the bytes that will be stored from the copy, which must fit too.
    ///   - isRequired: a read would fail without the copy, so it may take the disk below `quota.minFree`.
    ///   - isRevocable: it holds space only as far as its progress supports, and calls `checkRoom` before each write.
    package func reserve(
        _ bytes: UInt64, chunks: UInt64 = 0, isRequired: Bool = false, isRevocable: Bool = false
    ) throws(SystemError) -> Reservation {
        let reservation = Reservation(self, isRevocable: isRevocable)
        try reservation.grow(to: bytes, chunks: chunks, isRequired: isRequired)
        return reservation
    }

    // MARK: - Downloads

    /// Counts a download until the caller ends it, as far as its progress supports: see `SpaceCredit`.
    /// - Parameter sizes: the bytes that each layer is expected to take.
    package func begin(_ sizes: [Digest: UInt64], isPreheat: Bool = false) -> UInt64 {
        let id: UInt64 = lastID.add(1, ordering: .relaxed).newValue
        var claim = SpaceLedger.Claim(credit: SpaceCredit(), isPreheat: isPreheat)
        claim.update { $0.layers = sizes }
        withLedger { $0.claims[id] = claim }
        return id
    }

    /// Gives optional layers to a download that began without any, if they fit. Returns the bytes that they lack.
    package func admit(_ sizes: [Digest: UInt64], to id: UInt64, on space: FileSystemSpace) -> UInt64 {
        withLedger { ledger in
            let claim = SpaceLedger.Claim(layers: sizes)
            let lacking: UInt64 = ledger.shortfall(for: claim, free: space.free, total: space.total)
            if lacking == 0 { ledger.claims[id] = claim }
            return lacking
        }
    }

    /// The bytes to free before preheating may write these, besides `others` for its other images.
    package func shortfall(forPreheating bytes: UInt64, others: UInt64, on space: FileSystemSpace) -> UInt64 {
        withLedger { $0.shortfall(forPreheating: bytes, others: others, free: space.free, total: space.total) }
    }

    package func note(_ id: UInt64, done: UInt64, of total: UInt64) {
        withLedger { $0.claims[id]?.update { $0.left = done < total ? 1 - Double(done) / Double(total) : 0 } }
    }

    package func end(_ id: UInt64) { withLedger { $0.claims[id] = nil } }
}

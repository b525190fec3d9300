import ChunkModel
import Glibc
import LinuxSystem
import Synchronization

/// The one account of a disk's space. Downloads that a pod needs are only counted; optional data must fit. Thread-safe.
package final class SpaceBudget: Sendable {
    /// Space for a copy that is not written yet. The rest is returned when this ends. Thread-safe.
    package final class Reservation: Sendable {
        private let budget: SpaceBudget
        private let id: UInt64

        fileprivate init(_ budget: SpaceBudget) {
            self.budget = budget
            id = budget.begin([:])
        }

        deinit { budget.end(id) }

        /// Reserves at least these bytes in all. See `SpaceBudget.reserve`.
        package func grow(to bytes: UInt64, chunks: UInt64 = 0, isRequired: Bool = false) throws(SystemError) {
            let space = try FileSystemSpace(at: budget.directory)
            let fits: Bool = budget.ledger.withLock { ledger in
                let more = SpaceLedger.Claim(copy: bytes - min(bytes, ledger.claims[id]?.copy ?? 0))
                let lacking: UInt64 = (isRequired ? ledger.forRequired : ledger)
                    .shortfall(for: more, chunks: chunks, free: space.free, total: space.total)
                if lacking == 0 { ledger.claims[id]?.copy += more.copy }
                return lacking == 0
            }
            guard fits else { throw SystemError(ENOSPC, "reserve space", budget.directory) }
        }

        /// Returns bytes that have been written, or never will be. By default, that is all of them.
        package func release(_ bytes: UInt64 = .max) {
            budget.ledger.withLock { ledger in
                let held: UInt64 = ledger.claims[id]?.copy ?? 0
                ledger.claims[id]?.copy = held - min(held, bytes)
            }
        }
    }

    /// A directory on the disk, which takes temporary files.
    package let directory: String
    private let ledger = Mutex(SpaceLedger())
    private let lastID: Atomic<UInt64> = Atomic(0)

    package init(directory: String) { self.directory = directory }

    package func setMinFree(percent: Int) { ledger.withLock { $0.minFreePercent = percent } }
    package func noteHydration(unwritten: UInt64) { ledger.withLock { $0.hydration = unwritten } }

    /// What downloads and copies have yet to write.
    package func unwritten(on space: FileSystemSpace) -> UInt64 { ledger.withLock { $0.unwritten(total: space.total) } }

    // MARK: - Copies

    /// Measures the disk, and throws ENOSPC if the copy does not fit.
    /// - Parameters:
    ///   - chunks: the bytes that will be stored from the copy, which must fit too.
    ///   - isRequired: a read would fail without the copy, so it may take the disk below `quota.minFree`.
    package func reserve(
        _ bytes: UInt64, chunks: UInt64 = 0, isRequired: Bool = false
    ) throws(SystemError) -> Reservation {
        let reservation = Reservation(self)
        try reservation.grow(to: bytes, chunks: chunks, isRequired: isRequired)
        return reservation
    }

    // MARK: - Downloads

    /// Counts a download until the caller ends it.
    /// - Parameter sizes: the bytes that each layer is expected to take.
    package func begin(_ sizes: [Digest: UInt64]) -> UInt64 {
        let id: UInt64 = lastID.add(1, ordering: .relaxed).newValue
        ledger.withLock { $0.claims[id] = SpaceLedger.Claim(layers: sizes) }
        return id
    }

    /// Gives optional layers to a download that began without any, if they fit. Returns the bytes that they lack.
    package func admit(_ sizes: [Digest: UInt64], to id: UInt64, on space: FileSystemSpace) -> UInt64 {
        ledger.withLock { ledger in
            let claim = SpaceLedger.Claim(layers: sizes)
            let lacking: UInt64 = ledger.shortfall(for: claim, free: space.free, total: space.total)
            if lacking == 0 { ledger.claims[id] = claim }
            return lacking
        }
    }

    package func note(_ id: UInt64, done: UInt64, of total: UInt64) {
        ledger.withLock { $0.claims[id]?.left = done < total ? 1 - Double(done) / Double(total) : 0 }
    }

    package func end(_ id: UInt64) { ledger.withLock { $0.claims[id] = nil } }
}

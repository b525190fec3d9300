import Glibc
import LinuxSystem
import Synchronization

/// The temporary copies of blobs whose registry ignores Range. The files have no names, so nothing is left of them
/// when the process ends. Thread-safe.
final class BlobSpools: Sendable {
    typealias Key = RedirectCache.Key

    /// Limit of copies, each with a file descriptor: two images with the greatest number of layers.
    private static let maxSpools: Int = 256
    private static let sweepInterval: Duration = .seconds(10)

    let budget: SpaceBudget
    private let spools: Mutex<[Key: BlobSpool]> = Mutex([:])
    private let maxSkipped: UInt64

    init(_ budget: SpaceBudget, maxSkipped: UInt64 = RangeReader.maxSkipped) {
        self.budget = budget
        self.maxSkipped = maxSkipped
    }

    /// The copy from which a range can be read. A read that bypasses caches follows wrong bytes, so it discards a copy
    /// that they may have come from.
    func find(_ key: Key, for range: Range<UInt64>, bypassingCaches: Bool, isAwaited: Bool) -> BlobSpool? {
        guard let spool = spools.withLock({ $0[key] }) else { return nil }
        if isAwaited, needsCopy(spool.size) { spool.noteRequired() }
        let isSuspect: Bool = bypassingCaches && (!spool.bypassedCaches || spool.hasServed(range))
        guard spool.failure != nil || isSuspect || range.upperBound > spool.size else { return spool }
        remove { $0 === spool }
        return nil
    }

    /// The copy for a response that begins now, and whether the response has to fill it. Nil when there is no room.
    func begin(_ key: Key, size: UInt64, bypassedCaches: Bool, isAwaited: Bool) -> (spool: BlobSpool, isNew: Bool)? {
        let isRequired: Bool = isAwaited && needsCopy(size)
        if let spool = spools.withLock({ $0[key] }), spool.failure == nil, spool.size == size,
            spool.bypassedCaches || !bypassedCaches
        {
            if isRequired { spool.noteRequired() }
            return (spool, false)
        }
        guard let reservation = reserve(size, isRequired: isRequired), let file: File = budget.scratchFile() else {
            return nil
        }
        let spool = BlobSpool(file, size: size, bypassedCaches: bypassedCaches, reservation: reservation)
        if isRequired { spool.noteRequired() }
        spools.withLock { $0.updateValue(spool, forKey: key) }?.retire()
        Task { [weak self, weak spool] in
            while spool != nil, self != nil {
                try await Task.sleep(for: Self.sweepInterval)
                self?.remove { $0 === spool && $0.isExpired(now: .now) }
            }
        }
        return (spool, true)
    }

    /// Drops the copies that are not in use. False when there are none.
    func dropIdle(onlyOptional: Bool) -> Bool {
        remove { $0.idleSince != nil && !(onlyOptional && $0.isRequired(now: .now)) }
    }

    /// Whether the end of such a blob cannot be read without a copy. Even that copy is optional unless a reader waits.
    func needsCopy(_ size: UInt64) -> Bool { size > maxSkipped }

    private func dropOldest(onlyOptional: Bool) -> Bool {
        let all: [BlobSpool] = spools.withLock { Array($0.values) }
        let idle: [(ContinuousClock.Instant, BlobSpool)] = all.compactMap { spool in
            onlyOptional && spool.isRequired(now: .now) ? nil : spool.idleSince.map { ($0, spool) }
        }
        guard let oldest = idle.min(by: { $0.0 < $1.0 })?.1 else { return false }
        return remove { $0 === oldest }
    }

    /// A copy must leave room for the blob's chunks. Idle copies give way to it.
    private func reserve(_ size: UInt64, isRequired: Bool) -> SpaceBudget.Reservation? {
        repeat {
            if spools.withLock({ $0.count }) < Self.maxSpools,
                let reservation = try? budget.reserve(size, chunks: size, isRequired: isRequired)
            {
                return reservation
            }
        } while dropOldest(onlyOptional: !isRequired)
        return nil
    }

    @discardableResult
    private func remove(where isRemoved: (BlobSpool) -> Bool) -> Bool {
        // The files are closed outside the lock.
        let removed: [Key: BlobSpool] = spools.withLock { spools in
            let removed: [Key: BlobSpool] = spools.filter { isRemoved($0.value) }
            for key in removed.keys { spools[key] = nil }
            return removed
        }
        for spool in removed.values { spool.retire() }
        return !removed.isEmpty
    }
}

extension SpaceBudget {
    /// A file for a copy. Nil after an error, which is counted.
    func scratchFile() -> File? { tolerating("cannot create a temporary copy") { try File.scratch(in: directory) } }
}

extension File {
    /// A file without a name, so that nothing is left of it after chunkd's end.
    package static func scratch(in directory: String) throws(SystemError) -> File {
        let path: String = "\(directory)/pieces.\(UInt64.random(in: 0...UInt64.max))"
        let file = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL)
        unlink(path)
        return file
    }
}

import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import RegistryClient
import Synchronization

/// Whole blobs on disk by digest: docs/internals/formats/mirror.md, "On disk". Thread-safe. All calls except the counts block on
/// the disk, so run them on separate threads.
///
/// A file gets its name only after its bytes were hashed. It is never synced, since a pull would wait for that. `open`
/// hashes a file from an earlier process first, so it never returns one that a power cut has torn.
///
/// With a `ContainerdStore`, a blob stays here without a file of its own for as long as containerd keeps it.
package final class BlobCache: Sendable {
    private struct Entry {
        let size: UInt64
        /// The number of its last use. The entry with the lowest number is evicted first.
        var use: UInt64
        /// The time when this process last hashed its bytes, and the stamp of the file then.
        var hashed: Monotonic?
        var stamp: FileStamp?
        /// The time when its time of use was last written to disk.
        var touched: Monotonic?
        var leases = 0
        /// The time when this process last wrote or served it.
        var used: Monotonic?
        /// False if only containerd has the bytes.
        var isOwn: Bool = true

        var ownBytes: UInt64 { isOwn ? size : 0 }
        var isEvictable: Bool { isOwn && leases == 0 }
    }

    private struct State {
        var entries: [Digest: Entry] = [:]
        var bytes: UInt64 = 0
        /// Bytes reserved for blobs that are being written.
        var reserved: UInt64 = 0
        var uses: UInt64 = 0
        var hashedBytes: UInt64 = 0
        var temporaries: UInt64 = 0
        var drafts: Int = 0
        /// The time when a download last ended, or a blob was opened.
        var lastPull: Monotonic = .now

        /// Gives up a blob's own file. The blob stays if containerd has it.
        mutating func evict(_ digest: Digest, isDuplicate: Bool) {
            bytes -= entries[digest]?.ownBytes ?? 0
            if isDuplicate { entries[digest]?.isOwn = false } else { entries[digest] = nil }
        }
    }

    /// Limit of small blobs. Every image leaves its config, and the quota alone would keep millions of them.
    package static let maxSmallBlobs: Int = 1024
    static let smallSize: UInt64 = 64 << 10
    /// Limit of the age of the time of use on disk. It is not written at each use, because that changes the file's
    /// stamp.
    private static let touchMilliseconds = 3_600_000
    /// A soft quota spares the blobs that were used this recently, so that an image does not evict its own layers.
    static let rolloutTime: Duration = .seconds(600)
    /// Number of bytes hashed at once.
    private static let pieceBytes = 1 << 20

    private let directory: String
    package let quota: UInt64
    private let softQuotaGrace: Duration?
    private let budget: SpaceBudget
    let contentStore: ContainerdStore?
    private let state = Mutex(State())
    private let evicted: @Sendable (Digest) -> Void

    /// Makes the directories, deletes half-written files, and takes in the blobs that are there. `evicted` is called
    /// for each blob that is removed, on the thread that removes it.
    /// - Parameter softQuotaGrace: if set, the quota refuses no blob, and evicts none that was used so recently.
    package init(
        directory: String, quota: UInt64, budget: SpaceBudget? = nil, containerdBlobs: String? = nil,
        softQuotaGrace: Duration? = nil, evicted: @escaping @Sendable (Digest) -> Void
    ) throws(SystemError) {
        self.directory = directory
        self.quota = quota
        self.softQuotaGrace = softQuotaGrace
        self.budget = budget ?? SpaceBudget(directory: directory)
        self.evicted = evicted
        contentStore = containerdBlobs.map { ContainerdStore(directory: $0) }
        try Directory.create(directory, mode: 0o700)
        for name in ["blobs", "new", "places"] { try Directory.create("\(directory)/\(name)", mode: 0o700) }
        for name in try Directory.names(directory + "/new") { unlink("\(directory)/new/\(name)") }
        try takeIn()
        evict(toFit: 0)
    }

    /// Takes in the files of an earlier process, the least recently used first.
    private func takeIn() throws(SystemError) {
        var found: [(digest: Digest, size: UInt64, time: Int)] = []
        for name in try Directory.names(directory + "/blobs") {
            guard let digest = Digest(hex: name) else { continue }
            tolerating("cannot read a blob of the mirror", mayBeMissing: true) {
                let file = try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW)
                return found.append((digest, try file.size(), try file.modificationSeconds()))
            }
        }
        found.sort { ($0.time, $0.digest) < ($1.time, $1.digest) }
        state.withLock { state in
            for blob in found {
                state.uses += 1
                state.entries[blob.digest] = Entry(size: blob.size, use: state.uses)
                state.bytes += blob.size
            }
        }
        for name in try Directory.names(directory + "/places") {
            guard let digest = Digest(hex: name), !Directory.exists(path(digest)) else { continue }
            if let size = contentStore?.size(of: digest) {
                state.withLock { $0.entries[digest] = Entry(size: size, use: 0, isOwn: false) }
            } else if contentStore?.isReadable(digest) != true {
                unlink(repositoriesPath(digest))
            }
        }
    }

    /// Bytes of the cache's own files.
    package var bytes: UInt64 { state.withLock { $0.bytes } }

    /// Bytes read back and hashed so far.
    package var hashedBytes: UInt64 { state.withLock { $0.hashedBytes } }

    /// Whether a blob was verified within the last `trust`, so that `open` need not hash it.
    package func isVerified(_ digest: Digest, within trust: Duration) -> Bool {
        state.withLock { Self.isRecent($0.entries[digest]?.hashed, trust) }
    }

    private static func isRecent(_ hashed: Monotonic?, _ trust: Duration) -> Bool {
        hashed.map { Duration.milliseconds(Monotonic.now.milliseconds(since: $0)) < trust } ?? false
    }

    /// Whether a blob of this size is here. It may be damaged.
    package func has(_ digest: Digest, size: UInt64) -> Bool { state.withLock { $0.entries[digest]?.size == size } }

    func has(_ digest: Digest) -> Bool { state.withLock { $0.entries[digest] != nil } }

    func path(_ digest: Digest) -> String { "\(directory)/blobs/\(digest.hex)" }
    func repositoriesPath(_ digest: Digest) -> String { "\(directory)/places/\(digest.hex)" }

    // MARK: - Reading

    /// An open blob. It is not evicted while its lease exists.
    package final class Lease: Sendable {
        package let file: File
        package let size: UInt64
        private let end: @Sendable () -> Void

        fileprivate init(file: File, size: UInt64, end: @escaping @Sendable () -> Void) {
            self.file = file
            self.size = size
            self.end = end
        }
        deinit { end() }
    }

    /// Opens a blob. Hashes it first if it was not verified within the last `trust`, or if its file has changed since.
    /// Returns nil when the blob is not here, or is damaged; a damaged one is removed.
    package func open(_ digest: Digest, size: UInt64, trust: Duration) -> Lease? {
        let found = state.withLock { state -> (entry: Entry, isTouched: Bool)? in
            guard var entry = state.entries[digest], entry.size == size else { return nil }
            state.uses += 1
            entry.use = state.uses
            entry.leases += 1
            if size > Self.smallSize { state.lastPull = .now }
            let isTouched =
                entry.touched.map { Monotonic.now.milliseconds(since: $0) < Self.touchMilliseconds } ?? false
            if !isTouched { entry.touched = .now }
            state.entries[digest] = entry
            return (entry, isTouched)
        }
        guard let (entry, isTouched) = found else { return nil }
        let end: @Sendable () -> Void = { [weak self] in self?.release(digest) }
        let file: File
        do throws(SystemError) { file = try openFile(digest) } catch {
            end()
            noteUnreadable(digest, error)
            return nil
        }
        let lease = Lease(file: file, size: size, end: end)
        var stamp = try? FileStamp(file)
        let isRight = Self.isRecent(entry.hashed, trust) && stamp != nil && stamp == entry.stamp
        if !isTouched, entry.isOwn {
            // The next start reads the order of use from the file's time. A file system that keeps no times loses only
            // this order.
            futimens(file.descriptor, nil)
            stamp = try? FileStamp(file)
        }
        if !isRight {
            state.withLock { $0.hashedBytes += size }
            let found: Digest?
            do throws(SystemError) { found = try Self.hash(file, size) } catch {
                noteUnreadable(digest, error)
                return nil
            }
            guard found == digest else {
                remove(digest)
                return nil
            }
        }
        if !isRight || !isTouched {
            state.withLock { state in
                state.entries[digest]?.stamp = stamp
                if !isRight { state.entries[digest]?.hashed = .now }
            }
        }
        return lease
    }

    /// A blob's file, for a reader that verifies the bytes itself.
    func unverifiedFile(_ digest: Digest) -> File? {
        guard has(digest) else { return nil }
        do throws(SystemError) { return try openFile(digest) } catch {
            noteUnreadable(digest, error)
            return nil
        }
    }

    /// Delays a blob's eviction. It does not block.
    func noteUse(of digest: Digest) {
        state.withLock { state in
            state.uses += 1
            let use: UInt64 = state.uses
            state.entries[digest]?.use = use
            state.entries[digest]?.used = .now
        }
    }

    private func openFile(_ digest: Digest) throws(SystemError) -> File {
        do throws(SystemError) { return try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW) } catch {
            guard error.errno == ENOENT, let contentStore, state.withLock({ $0.entries[digest]?.isOwn }) == false else {
                throw error
            }
            return try File(path: contentStore.path(digest), flags: O_RDONLY | O_NOFOLLOW)
        }
    }

    /// Removes the blob only if its file is lost. A lack of descriptors or memory says nothing about it.
    private func noteUnreadable(_ digest: Digest, _ error: SystemError) {
        if error.errno != ENOENT { ToleratedErrors.note("cannot read a blob of the mirror", error) }
        if [ENOENT, ELOOP, EISDIR, EIO, EBADMSG, EUCLEAN].contains(error.errno) { remove(digest) }
    }

    private func release(_ digest: Digest) {
        state.withLock { state in
            state.entries[digest]?.leases -= 1
            state.entries[digest]?.used = .now
        }
    }

    private static func hash(_ file: File, _ size: UInt64) throws(SystemError) -> Digest? {
        guard try file.size() == size else { return nil }
        var hasher = SHA256()
        var done: UInt64 = 0
        let piece = UnsafeMutableRawBufferPointer.allocate(byteCount: pieceBytes, alignment: 16)
        defer { piece.deallocate() }
        while done < size {
            let count: Int = try file.readAll(into: piece, at: done)
            guard count > 0 else { return nil }
            hasher.update(UnsafeRawBufferPointer(rebasing: piece[..<count]))
            done += UInt64(count)
        }
        return hasher.finalize()
    }

    // MARK: - Writing

    /// A blob that is being written. Its file has a temporary name, under which it is never served. The file is deleted
    /// with the draft, unless it was committed.
    package final class Draft: Sendable {
        package let file: File
        package let size: UInt64
        /// Nil if the blob will not be cached.
        fileprivate let path: String?
        private let reservation: SpaceBudget.Reservation
        private let end: @Sendable () -> Void

        fileprivate init(
            file: File, size: UInt64, path: String?, _ reservation: SpaceBudget.Reservation,
            end: @escaping @Sendable () -> Void
        ) {
            self.reservation = reservation
            self.file = file
            self.size = size
            self.path = path
            self.end = end
        }
        deinit {
            if let path { unlink(path) }
            end()
        }

        /// Takes the space for the next write from the reservation. Throws if the disk no longer has it. It blocks.
        func takeSpace(_ bytes: UInt64) throws {
            do throws(SystemError) { try reservation.checkRoom(for: bytes) } catch {
                if error.errno == ENOSPC { throw NoRoom.disk }
                throw error
            }
            reservation.release(bytes)
        }
    }

    /// The reason why there is no room for a blob. The raw value is a metric label.
    package enum NoRoom: String, Error, Sendable, CaseIterable {
        /// The blob is larger than the quota, or than the part of the quota that blobs being sent or written leave.
        case quota
        case disk = "disk_full"
    }

    /// Begins to write a blob. Evicts others to make room.
    package func begin(_ digest: Digest, size: UInt64) throws -> Draft {
        let isSoft: Bool = softQuotaGrace != nil
        guard isSoft || size <= quota else { throw NoRoom.quota }
        // A size that a manifest merely claims must not empty the cache.
        let early: SpaceBudget.Reservation? = size > quota ? try reserve(size) : nil
        evict(toFit: size)
        let number = try state.withLock { state in
            guard isSoft || state.bytes + state.reserved + size <= quota else { throw NoRoom.quota }
            state.reserved += size
            state.drafts += 1
            state.temporaries += 1
            return state.temporaries
        }
        do {
            let reservation: SpaceBudget.Reservation = try early ?? reserve(size)
            let path = "\(directory)/new/\(digest.hex).\(number)"
            let file = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW)
            return Draft(file: file, size: size, path: path, reservation) { [weak self] in
                self?.endDraft(reserved: size)
            }
        } catch {
            endDraft(reserved: size)
            throw error
        }
    }

    /// Begins to write a blob outside the quota. Its file has no name, and ends with its last reader.
    func beginUncached(size: UInt64) throws -> Draft {
        let reservation: SpaceBudget.Reservation = try reserve(size)
        let file = try File.scratch(in: directory + "/new")
        state.withLock { $0.drafts += 1 }
        return Draft(file: file, size: size, path: nil, reservation) { [weak self] in self?.endDraft(reserved: 0) }
    }

    /// A lazy pull needs its config, also while only peers have it.
    private func reserve(_ size: UInt64) throws -> SpaceBudget.Reservation {
        let isSmall: Bool = size <= Self.smallSize
        do throws(SystemError) { return try budget.reserve(size, isRequired: isSmall, isRevocable: !isSmall) } catch {
            if error.errno == ENOSPC { throw NoRoom.disk }
            throw error
        }
    }

    private func endDraft(reserved: UInt64) {
        state.withLock { state in
            state.reserved -= reserved
            state.drafts -= 1
            state.lastPull = .now
        }
    }

    private func writeOrigin(_ origin: String, of digest: Digest, size: UInt64) throws(SystemError) {
        let position: Int32 = has(digest, size: size) ? O_APPEND : O_TRUNC
        try File(path: repositoriesPath(digest), flags: O_WRONLY | O_CREAT | position | O_NOFOLLOW, mode: 0o600)
            .writeAll(Array("\(origin)\n".utf8), at: 0)
    }

    /// Takes in a draft. The caller must have hashed its bytes and found that they match the digest.
    package func commit(_ draft: Draft, _ digest: Digest, from origin: String? = nil) throws(SystemError) -> Lease {
        guard let temporary = draft.path else { return Lease(file: draft.file, size: draft.size) {} }
        if let origin { try writeOrigin(origin, of: digest, size: draft.size) }
        try Directory.rename(temporary, to: path(digest))
        let stamp = try? FileStamp(draft.file)
        state.withLock { state in
            state.uses += 1
            if let old = state.entries[digest] { state.bytes -= old.ownBytes }
            state.entries[digest] = Entry(
                size: draft.size, use: state.uses, hashed: .now, stamp: stamp, touched: .now,
                leases: (state.entries[digest]?.leases ?? 0) + 1, used: .now)
            state.bytes += draft.size
        }
        return Lease(file: draft.file, size: draft.size) { [weak self] in self?.release(digest) }
    }

    // MARK: - containerd's copies

    /// Forgets the blobs that containerd has removed, and deletes its own copies of the layers that containerd keeps.
    func followContentStore(settlingTime: Duration = ContainerdStore.settlingTime) {
        let known: [Digest: Entry] = state.withLock { $0.entries.filter { !$1.isOwn || $1.size > Self.smallSize } }
        for (digest, seen) in known {
            let isDuplicate: Bool =
                seen.isOwn ? contentStore?.size(of: digest) == seen.size : contentStore?.isReadable(digest) == true
            guard isDuplicate == seen.isOwn else { continue }
            let isEvicted: Bool = state.withLock { state in
                guard let entry = state.entries[digest], entry.isOwn == seen.isOwn, entry.leases == 0 else {
                    return false
                }
                if entry.isOwn, state.drafts > 0 || Self.isRecent(state.lastPull, settlingTime) { return false }
                state.evict(digest, isDuplicate: isDuplicate)
                return true
            }
            if isEvicted { delete(digest) }
        }
    }

    /// The blobs that have a file both here and in containerd's store.
    private func duplicates() -> Set<Digest> {
        guard let contentStore else { return [] }
        return Set(state.withLock { $0.entries }.filter { $1.isOwn && contentStore.size(of: $0) == $1.size }.keys)
    }

    // MARK: - Removing

    /// Evicts the least recently used blobs that are not being sent, until `size` more bytes fit. A soft quota
    /// keeps a blob's last copy until newer blobs fill the quota by themselves.
    private func evict(toFit size: UInt64) {
        evictSmall()
        guard state.withLock({ $0.bytes + $0.reserved + size > quota }) else { return }
        let duplicates: Set<Digest> = duplicates()
        while true {
            let victim = state.withLock { state -> Digest? in
                let total: UInt64 = state.bytes + state.reserved + size
                // A layer's key needs its image's config.
                let candidates = state.entries.filter {
                    $1.isEvictable && (softQuotaGrace == nil || $1.size > Self.smallSize)
                }
                guard total > quota, let (victim, entry) = candidates.min(by: { $0.value.use < $1.value.use }) else {
                    return nil
                }
                let isDuplicate: Bool = duplicates.contains(victim)
                if let softQuotaGrace {
                    let isDispensable: Bool = isDuplicate || total - entry.size >= quota
                    guard isDispensable, !Self.isRecent(entry.used, softQuotaGrace) else { return nil }
                }
                state.evict(victim, isDuplicate: isDuplicate)
                return victim
            }
            guard let victim else { return }
            delete(victim)
        }
    }

    /// Evicts the least recently used eighth of the small blobs, once they are at their limit.
    private func evictSmall() {
        let victims: [Digest] = state.withLock { state in
            guard state.entries.count >= Self.maxSmallBlobs else { return [] }
            let small: [(digest: Digest, use: UInt64)] = state.entries.compactMap { digest, entry in
                entry.size <= Self.smallSize && entry.leases == 0 ? (digest, entry.use) : nil
            }
            guard small.count >= Self.maxSmallBlobs else { return [] }
            let oldest: [Digest] = small.sorted { $0.use < $1.use }.dropLast(Self.maxSmallBlobs / 8 * 7).map(\.digest)
            for digest in oldest { state.evict(digest, isDuplicate: false) }
            return oldest
        }
        for victim in victims { delete(victim) }
    }

    /// Evicts the least recently used blobs that have been unused for `age`, until `bytes` are freed. Beyond the quota,
    /// any age will do. Returns the bytes freed.
    package func shrink(by bytes: UInt64, unusedFor age: Duration) -> UInt64 {
        var freed: UInt64 = 0
        let duplicates: Set<Digest> = duplicates()
        let victims: [Digest] = state.withLock { state in
            var victims: [Digest] = []
            let unused = state.entries.filter { $0.value.isEvictable }
            for (digest, entry) in unused.sorted(by: { $0.value.use < $1.value.use }) where freed < bytes {
                if state.bytes <= quota, Self.isRecent(entry.used, age) { continue }
                state.evict(digest, isDuplicate: duplicates.contains(digest))
                freed += entry.size
                victims.append(digest)
            }
            return victims
        }
        for victim in victims { delete(victim) }
        return freed
    }

    /// Removes a blob that turned out to be damaged.
    private func remove(_ digest: Digest) {
        let entry = state.withLock { state in
            let entry = state.entries.removeValue(forKey: digest)
            state.bytes -= entry?.ownBytes ?? 0
            return entry
        }
        if entry != nil { delete(digest) }
    }

    private func delete(_ digest: Digest) {
        unlink(path(digest))
        if state.withLock({ $0.entries[digest]?.isOwn }) == false { return }
        unlink(repositoriesPath(digest))
        evicted(digest)
    }
}

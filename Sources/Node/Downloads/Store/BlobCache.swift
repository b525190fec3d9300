import ChunkCore
import Concurrency
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Whole blobs on disk by digest: docs/internals/formats/store.md, "The mirror's cache". Thread-safe. Calls that change
/// it block on the disk, so run them on separate threads.
///
/// A file gets its name only after its bytes were hashed. It is never synced, since a pull would wait for that.
/// `StoredBlob` verifies a file from an earlier process, so none is served that a power cut has torn.
///
/// With a `ContainerdStore`, a blob stays here without a file of its own for as long as containerd keeps it.
package final class BlobCache: StoredParts.Store {
    /// What the cache reports to its owner.
    package enum Event: Sendable {
        /// A blob was removed, to free space or because it is damaged.
        case evicted(Digest)
        case sentToPeer(bytes: UInt64)
    }

    /// Whose file has a blob's bytes.
    enum Copy {
        case own
        case containerd
        /// containerd's file, which stays open because containerd may yet discard it.
        case unsettled(File, since: ContinuousClock.Instant)
    }

    struct Entry {
        let stored: StoredBlob
        var copy: Copy
        /// The number of its last use. The entry with the lowest number is evicted first.
        var use: UInt64
        /// When this process last wrote or served it.
        var used: ContinuousClock.Instant?
        /// When its time of use was last written to disk.
        var touched: ContinuousClock.Instant?
        /// Whether a pod's request has brought it here, and not a pull of the node.
        var isForPod = false

        var size: UInt64 { stored.blob.size }
        var isOwn: Bool { if case .own = copy { true } else { false } }

        func wasUsed(within time: Duration) -> Bool { used.map { .now - $0 < time } ?? false }
    }

    struct State {
        private(set) var entries: [Digest: Entry] = [:]
        /// Bytes of the cache's own files.
        private(set) var bytes: UInt64 = 0
        /// Bytes of the blobs that are being written.
        var reserved: UInt64 = 0
        /// The same for pods. The node's pulls do not yield to these.
        var reservedForPods: UInt64 = 0
        var uses: UInt64 = 0
        var drafts: UInt64 = 0
        /// Whether containerd was last seen to discard a layer after unpacking it.
        var discardsLayers: Bool = false

        subscript(digest: Digest) -> Entry? {
            get { entries[digest] }
            set {
                if let old = entries[digest], old.isOwn { bytes -= old.size }
                if let newValue, newValue.isOwn { bytes += newValue.size }
                entries[digest] = newValue
            }
        }

        mutating func nextUse() -> UInt64 {
            uses += 1
            return uses
        }

        /// The blobs that have their own file, those of pods first, and then the least recently used.
        var evictable: [Entry] {
            entries.values.filter(\.isOwn).sorted { ($0.isForPod ? 0 : 1, $0.use) < ($1.isForPod ? 0 : 1, $1.use) }
        }
    }

    /// Limit of small blobs. Every image leaves its config, and the quota alone would keep millions of them.
    static let maxSmallBlobs: Int = 1024
    package static let smallSize: UInt64 = 64 << 10
    /// A soft quota spares the blobs that were used this recently, so that an image does not evict its own layers.
    package static let rolloutTime: Duration = .seconds(600)
    /// Limit of the age of the time of use on disk.
    private static let touchInterval: Duration = .seconds(3600)

    let directory: String
    package let quota: UInt64
    private let softQuotaGrace: Duration?
    let budget: SpaceBudget
    private let work: WorkQueue
    let containerd: ContainerdStore?
    let state = Mutex(State())
    private let observer: @Sendable (Event) -> Void

    /// Creates the directories, deletes half-written files, and takes in the blobs that are there.
    /// - Parameter softQuotaGrace: if set, the quota refuses no blob, and evicts none that was used so recently.
    package init(
        directory: String, quota: UInt64, budget: SpaceBudget, work: WorkQueue, containerdBlobs: String? = nil,
        softQuotaGrace: Duration? = nil, observer: @escaping @Sendable (Event) -> Void
    ) throws(SystemError) {
        self.directory = directory
        self.quota = quota
        self.softQuotaGrace = softQuotaGrace
        self.budget = budget
        self.work = work
        self.observer = observer
        containerd = containerdBlobs.map { ContainerdStore(directory: $0) }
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
        for (digest, size, _) in found.sorted(by: { ($0.time, $0.digest) < ($1.time, $1.digest) }) {
            insert(Descriptor(mediaType: "", digest: digest, size: size), .own)
        }
        for name in try Directory.names(directory + "/places") {
            guard let digest = Digest(hex: name), !Directory.exists(path(digest)) else { continue }
            if let size = containerd?.withBlob(digest, { try $0.size() }) {
                insert(Descriptor(mediaType: "", digest: digest, size: size), .containerd)
            } else if containerd?.has(digest) != true {
                unlink(repositoriesPath(digest))
            }
        }
    }

    /// - Parameter checksums: nil unless this process has just verified the blob.
    func insert(_ blob: Descriptor, _ copy: Copy, checksums: [PieceChecksum]? = nil, isForPod: Bool = false) {
        let stored = StoredBlob(
            blob, checksums: checksums, work: work,
            open: { [weak self] () throws(SystemError) in
                guard let self else { throw SystemError(ECANCELED, "open") }
                return try open(blob.digest)
            }, onLoss: { [weak self] in self?.remove($0) })
        let now: ContinuousClock.Instant? = checksums == nil ? nil : .now
        state.withLock { state in
            state[blob.digest] = Entry(
                stored: stored, copy: copy, use: state.nextUse(), used: now, touched: now,
                isForPod: isForPod && state[blob.digest]?.isForPod != false)
        }
    }

    func path(_ digest: Digest) -> String { "\(directory)/blobs/\(digest.hex)" }
    func repositoriesPath(_ digest: Digest) -> String { "\(directory)/places/\(digest.hex)" }

    // MARK: - Reading

    /// Bytes of the cache's own files.
    package var bytes: UInt64 { state.withLock { $0.bytes } }

    package func has(_ digest: Digest) -> Bool { state.withLock { $0[digest] != nil } }

    /// Nil unless a blob of this size is here. It may be damaged.
    package func stored(_ blob: Descriptor) -> StoredBlob? {
        state.withLock { $0[blob.digest] }.flatMap { $0.size == blob.size ? $0.stored : nil }
    }

    package func noteSent(_ bytes: UInt64, of blob: Digest) {
        noteUse(of: blob)
        observer(.sentToPeer(bytes: bytes))
    }

    /// Delays a blob's eviction. It does not block.
    package func noteUse(of digest: Digest) {
        let needsTouch: Bool = state.withLock { state in
            guard var entry: Entry = state[digest] else { return false }
            let needsTouch: Bool = entry.isOwn && entry.touched.map { .now - $0 >= Self.touchInterval } ?? true
            entry.use = state.nextUse()
            entry.used = .now
            if needsTouch { entry.touched = .now }
            state[digest] = entry
            return needsTouch
        }
        // The next start reads the order of use from the file's time. A file system that keeps no times loses only that.
        if needsTouch { work.post { [path = path(digest)] in utimensat(AT_FDCWD, path, nil, AT_SYMLINK_NOFOLLOW) } }
    }

    private func open(_ digest: Digest) throws(SystemError) -> File {
        do throws(SystemError) { return try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW) } catch {
            guard error.errno == ENOENT, let containerd else { throw error }
            switch state.withLock({ $0[digest]?.copy }) {
            case .unsettled(let file, _): return file
            case .containerd: return try containerd.open(digest)
            // A discarded layer has just been copied back.
            case .own, nil: return try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW)
            }
        }
    }

    // MARK: - Writing

    /// Begins to write a blob, and evicts others to make room. Nil if it does not fit the quota.
    /// - Parameter isForPod: the quota is then never soft.
    package func begin(_ blob: Descriptor, isForPod: Bool = false) throws(SystemError) -> BlobDraft? {
        let isSoft = softQuotaGrace != nil && !isForPod
        guard isSoft || blob.size <= quota else { return nil }
        if isForPod { evictForPod(toFit: blob.size) } else { evict(toFit: blob.size) }
        let number: UInt64? = state.withLock { state in
            let taken = state.bytes + state.reserved + (isForPod ? state.reservedForPods : 0)
            guard isSoft || taken + blob.size <= quota else { return nil }
            if isForPod { state.reservedForPods += blob.size } else { state.reserved += blob.size }
            state.drafts += 1
            return state.drafts
        }
        guard let number else { return nil }
        let end: @Sendable () -> Void = { [weak self] in
            self?.state.withLock { if isForPod { $0.reservedForPods -= blob.size } else { $0.reserved -= blob.size } }
        }
        let path = "\(directory)/new/\(blob.digest.hex).\(number)"
        do throws(SystemError) {
            return BlobDraft(
                try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW), path: path, isForPod: isForPod,
                end: end)
        } catch {
            end()
            throw error
        }
    }

    /// Takes in a draft of `begin`. The caller must have verified the bytes that have these checksums.
    package func commit(
        _ draft: BlobDraft, as blob: Descriptor, checksums: [PieceChecksum], from origin: String?
    ) throws(SystemError) {
        guard let temporary = draft.path else { preconditionFailure("a draft of another store") }
        if let origin { try writeOrigin(origin, of: blob) }
        try Directory.rename(temporary, to: path(blob.digest))
        insert(blob, .own, checksums: checksums, isForPod: draft.isForPod)
        // The node's pulls may have taken its space meanwhile.
        if draft.isForPod { evict(toFit: 0) }
    }

    func writeOrigin(_ origin: String, of blob: Descriptor) throws(SystemError) {
        let position: Int32 = stored(blob) != nil ? O_APPEND : O_TRUNC
        try File(path: repositoriesPath(blob.digest), flags: O_WRONLY | O_CREAT | position | O_NOFOLLOW, mode: 0o600)
            .writeAll(Array("\(origin)\n".utf8), at: 0)
    }

    // MARK: - Removing

    /// Evicts the least recently used blobs until `size` more bytes fit. A soft quota keeps a blob until newer ones fill
    /// the quota by themselves.
    private func evict(toFit size: UInt64) {
        evictSmall()
        guard state.withLock({ $0.bytes + $0.reserved + size > quota }) else { return }
        // A layer's key needs its image's config.
        for entry in state.withLock({ $0.evictable }) where softQuotaGrace == nil || entry.size > Self.smallSize {
            let total: UInt64 = state.withLock { $0.bytes + $0.reserved + size }
            guard total > quota else { return }
            if let softQuotaGrace, !entry.isForPod, total < quota + entry.size || entry.wasUsed(within: softQuotaGrace)
            {
                return
            }
            evict(entry)
        }
    }

    /// The same for a pod, which gets only the space of pods' blobs, and of layers that the node has not used lately.
    private func evictForPod(toFit size: UInt64) {
        evictSmall()
        func fits() -> Bool { state.withLock { $0.bytes + $0.reserved + $0.reservedForPods + size <= quota } }
        guard !fits() else { return }
        for entry in state.withLock({ $0.evictable }).sorted(by: { $0.use < $1.use }) where !fits() {
            if entry.isForPod || entry.size > Self.smallSize && !entry.wasUsed(within: Self.rolloutTime) {
                evict(entry)
            }
        }
    }

    /// Evicts the least recently used eighth of the small blobs, once they are at their limit.
    private func evictSmall() {
        let small: [Entry] = state.withLock { $0.entries.count < Self.maxSmallBlobs ? [] : $0.evictable }
            .filter { $0.size <= Self.smallSize }
        guard small.count >= Self.maxSmallBlobs else { return }
        for entry in small.dropLast(Self.maxSmallBlobs / 8 * 7) { remove(entry.stored) }
    }

    /// Evicts the least recently used blobs that have been unused for `age`, until `bytes` are freed. Beyond the quota,
    /// any age will do. Returns the bytes freed.
    @discardableResult
    package func shrink(
        by bytes: UInt64, unusedFor age: Duration, sparing isSpared: (Descriptor) -> Bool = { _ in false }
    ) -> UInt64 {
        var freed: UInt64 = 0
        for entry in state.withLock({ $0.evictable }) where freed < bytes && !isSpared(entry.stored.blob) {
            if self.bytes <= quota, !entry.isForPod, entry.wasUsed(within: age) { continue }
            evict(entry)
            freed += entry.size
        }
        return freed
    }

    /// Gives up a blob's own file. The blob stays if containerd has it.
    private func evict(_ entry: Entry) {
        guard containerd?.withBlob(entry.stored.blob.digest, { try $0.size() }) == entry.size else {
            return remove(entry.stored)
        }
        replaceFile(of: entry.stored, with: .containerd)
    }

    /// Does nothing if the blob was removed or downloaded again meanwhile.
    func replaceFile(of stored: StoredBlob, with copy: Copy) {
        let digest: Digest = stored.blob.digest
        let isCurrent: Bool = state.withLock { state in
            guard state[digest]?.stored === stored else { return false }
            state[digest]?.copy = copy
            return true
        }
        if isCurrent { unlink(path(digest)) }
    }

    /// Does nothing if the blob was removed or downloaded again meanwhile.
    func remove(_ stored: StoredBlob) {
        let digest: Digest = stored.blob.digest
        guard state.withLock({ $0[digest]?.stored === stored ? $0[digest].take() : nil }) != nil else { return }
        unlink(path(digest))
        unlink(repositoriesPath(digest))
        observer(.evicted(digest))
    }
}

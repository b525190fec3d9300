import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// One blob on disk: a sparse backing file, the record of the chunks in it, and the chunk index with their digests.
///
/// Thread-safe. Writers use descriptors that were opened before the file was marked, so they raise no events
/// (docs/internals/kernel.md, law 6). The set in memory decides which chunks are resident. The map on disk follows, always after
/// the data.
final class Blob: Sendable {
    let key: ResidencyMap.Key
    let boundaries: ChunkBoundaries
    /// The model's file that it holds, if its index is chained.
    let file: FileContent?
    /// The backing file, opened before it was ever marked.
    let data: File
    /// The backing file, opened for reading only before it was marked: reading through it raises no events. chunkd gets
    /// it to serve peers from.
    let reader: File
    /// Device and inode of the backing file, by which its events are recognised.
    let inode: FileIdentity
    /// Path of the backing file, for the mount's device option.
    let path: String
    /// Chunks whose verified bytes are in the backing file.
    let resident: ResidentSet
    /// Raw bytes of the resident chunks. Counted anew each time, in O(chunks) unless the blob is complete or a file.
    var residentBytes: UInt64 {
        if resident.count == boundaries.count { return boundaries.rawSize }
        if file != nil {
            let last: Int = boundaries.count - 1
            let shortfall: Int = resident.contains(last) ? FileContent.chunkSize - boundaries.range(of: last).count : 0
            return UInt64(clamping: resident.count * FileContent.chunkSize - shortfall)
        }
        return (0..<boundaries.count).reduce(0) { sum, number in
            resident.contains(number) ? sum + UInt64(boundaries.range(of: number).count) : sum
        }
    }
    /// Chunks that a reader has asked for since this process opened the blob.
    let touched: ResidentSet
    /// The condition in which the map was found. Any but `.good` is counted.
    let mapCondition: ResidencyMap.Condition
    /// Number of chunks that are in the map on disk but not in the file. They are absent now, but an earlier mount may
    /// have read zeros.
    let missingChunks: Int
    /// Whether this process has promised the space of its absent chunks: see `Reservations`.
    let isPromised = Atomic<Bool>(false)
    /// The share of the disk that its chunks must leave free unless they have a reservation: see `Reservations`.
    let minFreePercent = Atomic<Int>(0)

    private let index: File
    private let map: File
    private let durable: Mutex<Durable>
    /// Whether the blob is the data of a layer that only an indexer has attested. It keeps its mark until the layer
    /// is proven.
    private let attested: Atomic<Bool>
    /// Held while the data file is synced. The kernel reports an error once per open file. So if two syncs ran at a
    /// time, one would take the other's lost chunks for durable.
    private let syncing = Mutex(())

    private struct Durable {
        /// The map on disk, without the chunks that were found damaged since.
        var map: ResidencyMap
        /// Bytes of the chunks that were written since the last sync began.
        var dirtyBytes = 0
        /// Whether the map on disk has chunks that are known to be damaged.
        var isMapAhead = false
        /// Whether the map on disk says complete.
        var fullyCached: Bool
        /// Number of failed syncs. Chunks that were written before one and would be recorded after it may be lost.
        var failures = 0
        /// The time of the last failed sync; nil once the page cache has forgotten the pages that it could not write.
        var lostSince: Monotonic?
        var isDropping = false
    }

    /// Time without writes after a failed sync. Meanwhile, readers that were let through before the failure read their
    /// pages. After it, the pages are dropped.
    private static let pauseAfterFailureMilliseconds = 1000

    private static let indexEntriesStart: UInt64 = 64
    private static let indexEntrySize = 40

    /// Opens a blob directory with `data`, `map` and `index.caibx`. `kept` has the predecessor's descriptors of `data`,
    /// if there are any: the file may be marked by now.
    init(
        directory: File, path: String, key: ResidencyMap.Key, kept: (data: File?, reader: File?),
        isAttested: Bool = false, keepsPages: Bool = false
    ) throws(StoreError) {
        attested = Atomic(isAttested)
        self.key = key
        self.path = path + "/data"
        (index, map, data, reader, inode) = try attempt("open blob \(key.blob)") { () throws(SystemError) in
            let data = if let kept = kept.data { kept } else { try File(beneath: directory, "data", flags: O_RDWR) }
            let reader =
                if let kept = kept.reader { kept } else { try File(beneath: directory, "data", flags: O_RDONLY) }
            return (
                try File(beneath: directory, "index.caibx", flags: O_RDONLY),
                try File(beneath: directory, "map", flags: O_RDONLY),
                data, reader, try FileIdentity(descriptor: data.descriptor)
            )
        }
        let (decoded, loaded) = try Self.load(index: index, map: map, data: data, key: key)
        let boundaries: ChunkBoundaries = ChunkBoundaries(decoded)
        self.boundaries = boundaries
        file = decoded.file
        mapCondition = loaded.condition
        let (bits, missing) = Self.withoutHoles(loaded.map.bits, boundaries, data)
        missingChunks = missing
        let map = missing == 0 ? loaded.map : loaded.map.with(bits: bits, sequence: loaded.map.sequence)
        resident = ResidentSet(capacity: boundaries.count, bits: map.bits)
        touched = ResidentSet(capacity: boundaries.count)
        durable = Mutex(Durable(map: map, isMapAhead: missing > 0, fullyCached: map.isComplete))
        // A predecessor may have ended between a failed sync and the cleaning up in `beginWrite`.
        if !map.isComplete, !keepsPages { data.dropCache() }
    }

    /// Removes the bits of chunks where the file has holes, which would be read as zeros; returns how many. The bytes
    /// of a chunk are written completely, zeros too, so its place has no hole. This asks the file system once per hole
    /// and reads nothing.
    private static func withoutHoles(
        _ bits: [UInt8], _ boundaries: ChunkBoundaries, _ data: File
    ) -> (bits: [UInt8], missing: Int) {
        guard bits.contains(where: { $0 != 0 }) else { return (bits, 0) }
        var bits = bits
        var missing = 0
        var at: UInt64 = 0
        // A disk that does not answer gives errors to readers, not zeros, so the map stays as it is.
        while at < boundaries.rawSize, let hole = tolerating("cannot check for holes", { try data.nextHole(from: at) })
        {
            for chunk in boundaries.chunks(covering: hole) where bits[chunk / 8] >> UInt8(chunk % 8) & 1 == 1 {
                bits[chunk / 8] &= ~(1 << UInt8(chunk % 8))
                missing += 1
            }
            at = hole.upperBound
        }
        return (bits, missing)
    }

    private static func load(
        index: File, map: File, data: File, key: ResidencyMap.Key
    ) throws(StoreError) -> (ChunkIndex, (map: ResidencyMap, condition: ResidencyMap.Condition)) {
        let decoded = try decodeIndex(index, expecting: key.index)
        let (mapBytes, size) = try attempt("read residency map of blob \(key.blob)") { () throws(SystemError) in
            let limit = 2 * ResidencyMap.bankSize(chunkCount: Limits.maxChunksPerBlob)
            return (try map.contents(limit: limit), try data.size())
        }
        guard size == Self.backingSize(decoded.rawSize) else {
            throw StoreError(
                .digestMismatch,
                "backing file of blob \(key.blob) has \(size) bytes, expected \(Self.backingSize(decoded.rawSize)): "
                    + "another program changed it; remove the image and mount it again", errno: EIO)
        }
        do throws(ResidencyMap.Refused) {
            let loaded = try ResidencyMap.decode(
                mapBytes, key: key, chunkCount: decoded.count, rawSize: decoded.rawSize)
            return (decoded, loaded)
        } catch {
            throw StoreError(.newerFormat, "blob \(key.blob): \(error)", errno: EPROTO)
        }
    }

    /// Reads, hashes and decodes a chunk index file.
    static func decodeIndex(_ file: File, expecting digest: Digest) throws(StoreError) -> ChunkIndex {
        let bytes = try attempt("read chunk index \(digest)") { () throws(SystemError) in
            try file.contents(limit: Limits.maxChunkIndexSize)
        }
        try requireDigest(SHA256.hash(bytes), digest, of: "chunk index")
        do throws(ChunkIndex.Invalid) {
            return try ChunkIndex(caibx: bytes)
        } catch { throw StoreError(.invalidIndex, "chunk index \(digest): \(error)", errno: EINVAL) }
    }

    /// Whether the file at `path`, which a mount opens, is the one that this process writes and checks.
    var isInPlace: Bool {
        tolerating("cannot inspect a blob", mayBeMissing: true) { try FileIdentity(path: path) } == inode
    }

    /// The backing file covers whole EROFS blocks.
    static func backingSize(_ rawSize: UInt64) -> UInt64 {
        let block = UInt64(Limits.blockSize)
        return (rawSize + block - 1) / block * block
    }

    /// The index entry of chunk `number`. Its digest is read from the index file, which was verified at load: 32 bytes
    /// per chunk in memory would be most of the gate's memory.
    func entry(_ number: Int) throws(StoreError) -> ChunkIndex.Entry {
        var link: ChunkIndex.Link?
        if file != nil {
            let previous: Digest? = number == 0 ? nil : try digest(of: number - 1)
            link = ChunkIndex.Link(previous: previous, isLast: number == boundaries.count - 1)
        }
        return ChunkIndex.Entry(range: boundaries.range(of: number), digest: try digest(of: number), link: link)
    }

    private func digest(of number: Int) throws(StoreError) -> Digest {
        let offset = Self.indexEntriesStart + UInt64(number * Self.indexEntrySize) + 8
        let raw = try attempt("read chunk index \(key.index)") { () throws(SystemError) in
            try index.bytes(at: offset, count: Digest.byteCount)
        }
        guard let digest = Digest(rawBytes: raw) else {
            throw StoreError(.invalidIndex, "chunk index \(key.index) ends before chunk \(number)", errno: EIO)
        }
        return digest
    }

    /// Writes a verified chunk and makes it resident in memory. `sync` makes it durable.
    func write(_ chunk: borrowing VerifiedChunk, at number: Int) throws(StoreError) {
        let failures = try beginWrite()
        // A write into reserved space takes nothing from others.
        if try unallocatedBytes() > 0 {
            let percent = isPromised.load(ordering: .relaxed) ? 0 : minFreePercent.load(ordering: .relaxed)
            try DiskFloor.check(data, path, for: chunk.bytes.count, minFreePercent: percent)
        }
        do throws(SystemError) {
            try data.writeAll(chunk.bytes, at: boundaries.range(of: number).lowerBound)
        } catch { throw DiskFloor.explain(error, data, path, "write chunk \(number) of blob \(key.blob)") }
        try record(number, size: chunk.bytes.count, failuresBefore: failures)
    }

    /// Lets a write begin. Returns the number of failed syncs so far, for `record`. Throws EIO for a second after each
    /// failed sync.
    ///
    /// After a failed sync the kernel's pages are dropped first (docs/internals/kernel.md, law 19). ext4 takes them for written.
    /// Their blocks have a place, so the next write of such a page succeeds, and so does its sync. But the blocks are
    /// never marked as written on disk, and read as zeros once the page has left memory.
    private func beginWrite() throws(StoreError) -> Int {
        // A write past the end of a file that was cut would put a hole in place of resident chunks.
        let size = try attempt("stat blob \(key.blob)") { () throws(SystemError) in try data.size() }
        guard size == Self.backingSize(boundaries.rawSize) else {
            throw StoreError(.system, "another program changed the size of \(path): remove its images", errno: EIO)
        }
        enum Admission { case go(failures: Int), drop, refuse, correctMap }
        let admission = durable.withLock { state -> Admission in
            guard let since = state.lostSince else {
                return state.isMapAhead ? .correctMap : .go(failures: state.failures)
            }
            let end = since.adding(milliseconds: Self.pauseAfterFailureMilliseconds)
            if state.isDropping || Monotonic.now < end { return .refuse }
            state.isDropping = true
            return .drop
        }
        switch admission {
        case .go(let failures): return failures
        case .refuse:
            throw StoreError(.system, "blob \(key.blob): a sync failed, writes are paused for a second", errno: EIO)
        case .correctMap:
            // A power cut in the middle of this write would leave half a chunk that the map calls whole.
            _ = try sync()
            return try beginWrite()
        case .drop: break
        }
        // Writes that were under way when the sync failed have left dirty pages, which cannot be dropped.
        let flushed = syncing.withLock { _ in
            defer { for file in [data, map] { file.dropCache() } }
            return Result { () throws(SystemError) in try data.dataSync() }
        }
        durable.withLock { state in
            state.isDropping = false
            if case .failure = flushed { state.lostSince = .now } else { state.lostSince = nil }
        }
        try attempt("sync blob \(key.blob)") { () throws(SystemError) in try flushed.get() }
        return try beginWrite()
    }

    /// Makes a written chunk resident. Throws if a sync has failed since before it was written: its bytes may be gone.
    private func record(_ number: Int, size: Int, failuresBefore: Int) throws(StoreError) {
        let recorded = durable.withLock { state in
            guard state.failures == failuresBefore else { return false }
            state.dirtyBytes += size
            resident.insert(number)
            return true
        }
        guard recorded else {
            throw StoreError(.system, "sync failed while chunk \(number) of blob \(key.blob) was written", errno: EIO)
        }
    }

    /// Makes all chunks resident. Their verified bytes were written to the file before it was opened as a blob.
    func noteWritten() {
        durable.withLock { state in
            state.dirtyBytes += Int(clamping: boundaries.rawSize)
            for chunk in 0..<boundaries.count { resident.insert(chunk) }
        }
    }

    /// Shares or copies a chunk's extents from another blob and verifies what arrived, then makes it resident.
    /// `buffer` has room for the chunk.
    func copy(
        _ number: Int, from source: Blob, chunk: Int, buffer: UnsafeMutableRawBufferPointer
    ) throws(StoreError) {
        // The only chunk of a small file has the file's digest, which is no secret.
        guard source.file == nil || file != nil else {
            throw StoreError(.digestMismatch, "a model's file is not copied into an image", errno: EINVAL)
        }
        let from = source.boundaries.range(of: chunk)
        guard from.count == boundaries.range(of: number).count else {
            throw StoreError(.digestMismatch, "local copy differs in size", errno: EINVAL)
        }
        try copy(number, from: source.data, at: from.lowerBound, of: source.key.blob, buffer: buffer)
    }

    /// Like the other `copy`, from a file of `blob` that only this process writes to.
    func copy(
        _ number: Int, from file: File, at offset: UInt64, of blob: Digest, buffer: UnsafeMutableRawBufferPointer
    ) throws(StoreError) {
        let entry = try entry(number)
        guard buffer.count >= entry.size else {
            throw StoreError(.digestMismatch, "no space for a chunk of \(entry.size) bytes", errno: EINVAL)
        }
        let room = UnsafeMutableRawBufferPointer(rebasing: buffer[..<entry.size])
        try attempt("read local copy from blob \(blob)") { () throws(SystemError) in
            let count = try file.readAll(into: room, at: offset)
            guard count == entry.size else { throw SystemError(EIO, "pread", "short read of a local copy") }
        }
        let verified: VerifiedChunk
        do throws(ChunkMismatch) {
            verified = try VerifiedChunk(checking: UnsafeRawBufferPointer(room), against: entry)
        } catch {
            throw StoreError(.digestMismatch, "local copy in blob \(blob): \(error)", errno: EIO)
        }
        // Extents are shared only after the check of the very bytes they hold. That is safe: only this process writes
        // to the source, and a resident range is only ever rewritten by a repair, with bytes that hash right.
        let failures = try beginWrite()
        let aligned = entry.range.upperBound % UInt64(Limits.blockSize) == 0
        if aligned,
            data.cloneRange(
                from: file, at: offset, to: entry.range.lowerBound, count: UInt64(entry.size))
        {
            return try record(number, size: entry.size, failuresBefore: failures)
        }
        try write(verified, at: number)
    }

    /// Stores a resident chunk together with an equal one of a blob; returns whether it has. Both must be durable: the
    /// source is read from the disk, so that a copy that is damaged there does not replace a good one.
    func share(_ number: Int, with source: Blob, chunk: Int) -> Bool {
        guard file == nil, source.file == nil, isDurable(number),
            let own = tolerating("cannot read a chunk index", { try entry(number) }),
            let other = tolerating("cannot read a chunk index", { try source.entry(chunk) }),
            own.digest == other.digest, own.size == other.size,
            source.dropCacheIfDurable(other.range)
        else { return false }
        defer { _ = source.dropCacheIfDurable(other.range) }
        return SharedExtents.share(own.range, of: data, with: source.data, at: other.range.lowerBound)
    }

    /// Whether a successful sync has covered a chunk.
    func isDurable(_ chunk: Int) -> Bool { durable.withLock { $0.map.bits[chunk / 8] >> UInt8(chunk % 8) & 1 == 1 } }

    /// Whether the map on disk says that every chunk is there, and the layer of an OCI image is proven.
    var isFullyCached: Bool { durable.withLock { $0.fullyCached } && !isAttested }
    var isComplete: Bool { resident.count == boundaries.count }
    var isAttested: Bool { attested.load(ordering: .acquiring) }
    /// Notes that the layer is known only by an indexer's word.
    func noteAttested() { attested.store(true, ordering: .releasing) }
    /// Notes that the layer is what its indexer had said.
    func noteProven() { attested.store(false, ordering: .releasing) }

    /// The result of a sync.
    enum SyncResult: Equatable, Sendable {
        case clean, synced
        /// The data was synced, but the disk has no room for the map. The chunks stay, and the next sync records them.
        case postponed
        /// The blob was synced and is now complete on disk: its mark may go.
        case fullyCached
    }

    /// Makes the resident chunks durable: data first, then the map (docs/internals/kernel.md, law 20). After an error every chunk
    /// since the last good sync is absent again: the kernel reports a lost write once, and later says that all is well
    /// (law 19).
    func sync() throws(StoreError) -> SyncResult {
        try syncing.withLock { _ throws(StoreError) in try syncAlone() }
    }

    private func syncAlone() throws(StoreError) -> SyncResult {
        guard let snapshot = durable.withLock({ state in takeSnapshot(&state) }) else { return .clean }
        var isDataSynced = false
        do throws(SystemError) {
            try data.dataSync()
            // Before the first map the index is synced, too. A blob whose index did not survive a power cut starts
            // over, with or without a map.
            if snapshot.sequence == 1 { try index.dataSync() }
            isDataSynced = true
            // The map is opened for writing only now, so that resident chunks are served from a read-only disk too.
            let map = try File(path: "/proc/self/fd/\(map.descriptor)", flags: O_RDWR)
            try map.writeAll(snapshot.encodeBank(), at: snapshot.bankOffset)
            try map.dataSync()
        } catch {
            // btrfs needs a new block to overwrite the map. A map that lags behind is safe, but one that is ahead is not.
            guard isDataSynced, [ENOSPC, EDQUOT].contains(error.errno), !durable.withLock({ $0.isMapAhead }) else {
                throw noteFailedSync(error)
            }
            durable.withLock { $0.dirtyBytes += 1 }
            return .postponed
        }
        return durable.withLock { state in
            // The map on disk still has a chunk that was found damaged meanwhile. It must not come back from there.
            let present = zip(snapshot.bits, resident.bits()).map { $0 & $1 }
            state.map = snapshot.with(bits: present, sequence: snapshot.sequence)
            state.isMapAhead = state.map != snapshot
            let complete = state.map.isComplete && !state.fullyCached
            if complete { state.fullyCached = true }
            return complete ? .fullyCached : .synced
        }
    }

    /// Writes new chunks back in steps, so that `sync` has little to queue. An error counts as a failed sync, since the
    /// kernel reports it only once (law 19).
    func writeBack(while mayContinue: () -> Bool) throws(StoreError) {
        guard let bits = durable.withLock({ $0.dirtyBytes < SyncSteps.minBytes ? nil : $0.map.bits }) else { return }
        var steps = SyncSteps(boundaries, durable: bits)
        while let pass = steps.nextPass(resident: resident.bits()) {
            for range in pass {
                guard mayContinue() else { return }
                try syncing.withLock { _ throws(StoreError) in
                    do throws(SystemError) { try data.writeBack(range) } catch { throw noteFailedSync(error) }
                }
            }
        }
    }

    /// Called with `syncing` held.
    private func noteFailedSync(_ error: SystemError) -> StoreError {
        durable.withLock { state in
            state.failures += 1
            state.lostSince = .now
            resident.replace(bits: state.map.bits)
        }
        return StoreError(error, "sync blob \(key.blob)")
    }

    /// The map as it is to be written, with all bits whose bytes were written before. Called under the lock.
    private func takeSnapshot(_ state: inout Durable) -> ResidencyMap? {
        guard state.dirtyBytes > 0 || state.isMapAhead else { return nil }
        state.dirtyBytes = 0
        return state.map.with(bits: resident.bits(), sequence: state.map.sequence + 1)
    }

    /// Drops a range from the page cache if a successful sync has covered all its chunks; returns whether it has. Other
    /// pages may be clean although their write has failed, and would be read back as zeros (law 19).
    func dropCacheIfDurable(_ range: Range<UInt64>) -> Bool {
        let isDurable: Bool = durable.withLock { state in
            boundaries.chunks(covering: range).allSatisfy { state.map.bits[$0 / 8] >> UInt8($0 % 8) & 1 == 1 }
        }
        if isDurable { data.dropCache(range) }
        return isDurable
    }

    /// Makes chunks absent whose bytes on disk are damaged. The bytes stay: a reader that was let through may be about
    /// to read them, and only verified ones may take their place. The map on disk follows with the next `sync`.
    func discard(_ chunks: [Int]) {
        durable.withLock { state in
            var bits = state.map.bits
            for chunk in chunks where resident.remove(chunk) {
                bits[chunk / 8] &= ~(1 << UInt8(chunk % 8))
                state.isMapAhead = true
                state.fullyCached = false
            }
            state.map = state.map.with(bits: bits, sequence: state.map.sequence)
        }
    }

    /// Hashes a resident chunk on disk; false when its digest is not the one in the index. `buffer` has room for it.
    func verify(_ number: Int, buffer: UnsafeMutableRawBufferPointer) throws(StoreError) -> Bool {
        let entry = try entry(number)
        let room = UnsafeMutableRawBufferPointer(rebasing: buffer[..<entry.size])
        // The kernel's copy is dropped first, so that the disk is checked, and afterwards too, since few of these
        // chunks are read soon.
        data.dropCache(entry.range)
        defer { data.dropCache(entry.range) }
        do throws(SystemError) {
            guard try data.readAll(into: room, at: entry.range.lowerBound) == entry.size else { return false }
        } catch {
            if error.errno == EIO { return false }
            throw StoreError(error, "read chunk \(number) of blob \(key.blob)")
        }
        return entry.hash(UnsafeRawBufferPointer(room)) == entry.digest
    }
}

import Catalogue
import ChunkCore
import FetchScheduling
import Integrity
import OCISpec

/// A blob as the gate has it on this connection.
package struct BlobAttachment: Sendable {
    let key: BlobKey
    let handle: UInt32
    let chunkCount: Int
    let rawSize: UInt64
    /// Bit n%8 of byte n/8: chunk n is resident.
    let residency: [UInt8]

    package init(
        key: BlobKey, handle: UInt32, chunkCount: Int, rawSize: UInt64, residency: [UInt8]
    ) {
        self.key = key
        self.handle = handle
        self.chunkCount = chunkCount
        self.rawSize = rawSize
        self.residency = residency
    }
}

/// All blobs that the engine knows, by its own numbers. The engine's thread is the only user.
struct FetchBlobTable {
    /// Whether a blob has a description, without which it cannot be fetched.
    enum Registration {
        case awaited
        /// None could be found.
        case refused
        case done
    }

    struct Entry {
        let id: BlobID
        let key: BlobKey
        var handle: UInt32?
        var chunkCount = 0
        var rawSize: UInt64 = 0
        var residency: [UInt8] = []
        var images = BlobImages()
        var description: BlobDescription? { images.description }
        /// The repositories that the scheduler knows, and the description of the blob in each.
        var knownOrigins: [BlobOrigin] = []
        var knownDescriptions: [Origin: BlobDescription] = [:]
        /// Whether they are out of date. That is allowed while the blob is complete.
        var hasStaleOrigins: Bool = false
        var detector: ReadAheadDetector?
        private var around: ReadAround?
        /// The chunks of each file that has several; nil when they are not known.
        var files: [Range<Int>]?
        /// Whether no description could be found. Readers then get an error at once.
        var isRefused = false
        /// Misses that came before the description.
        var parkedMisses: [Int] = []
        /// Chunks that peers asked this node to fetch before the gate had opened the blob.
        var earlyRelays: Set<Int> = []
        /// Misses before the first lookup of sources; nil after it. Their read-ahead waits for it, since what suits a
        /// distant registry is waste when peers deliver.
        private var earlyMisses: [Int]? = []
        /// Chunks that an access trace names, as bits like those of `residency`. They start no read-ahead: the trace
        /// names the next chunks itself, and knows where files end.
        var traced: [UInt8] = []
        /// The last time at which a chunk was read for the first time.
        var lastAccess: Duration?
        /// The chunks of a learned trace, and the misses of other chunks since it arrived.
        private var learned: (chunks: Set<Int>, surprises: Int) = ([], 0)
        /// Misses outside a learned trace after which it no longer limits read-ahead. It comes from any peer, and can
        /// cost a reader only this many round trips.
        private static let maxSurprises: Int = 16

        init(id: BlobID, key: BlobKey) { (self.id, self.key) = (id, key) }

        var registration: Registration {
            if isRefused { return .refused }
            return description == nil ? .awaited : .done
        }

        /// Whether neither an image nor the gate has the blob.
        var isUnused: Bool { description == nil && handle == nil }

        /// The description by which the blob is read from a source.
        func description(at source: FetchSource) -> BlobDescription? {
            source.origin.flatMap { knownDescriptions[$0] } ?? description
        }

        func isResident(_ chunk: Int) -> Bool { Self.isSet(chunk, residency) }
        var isComplete: Bool { handle != nil && residency.reduce(0) { $0 + $1.nonzeroBitCount } >= chunkCount }
        func isTraced(_ chunk: Int) -> Bool { Self.isSet(chunk, traced) }

        static func isSet(_ chunk: Int, _ bits: [UInt8]) -> Bool {
            chunk >> 3 < bits.count && bits[chunk >> 3] >> UInt8(chunk & 7) & 1 == 1
        }

        /// Chunks that the blob does not have are left out.
        mutating func setTraced(_ chunks: Range<Int>) {
            let size = (chunkCount + 7) / 8
            if traced.count != size { traced = [UInt8](repeating: 0, count: size) }
            for chunk in chunks.clamped(to: 0..<chunkCount) { traced[chunk >> 3] |= 1 << UInt8(chunk & 7) }
        }

        mutating func setLearned(_ chunks: Range<Int>) {
            learned.chunks.formUnion(chunks.clamped(to: 0..<chunkCount))
        }

        mutating func noteAccess(_ chunk: Int, isMiss: Bool, now: Duration) {
            lastAccess = now
            guard isMiss, !learned.chunks.isEmpty, !learned.chunks.contains(chunk) else { return }
            learned.surprises += 1
            // The detector starts again, since chunks that it counts as requested were left out.
            if learned.surprises >= Self.maxSurprises { (learned, detector) = (([], 0), nil) }
        }

        /// Whether a reader of `chunk` may want `guess`. One that follows a learned trace is expected to stay within it.
        func isLikely(_ guess: Int, after chunk: Int) -> Bool {
            !learned.chunks.contains(chunk) || learned.chunks.contains(guess)
        }

        /// Keeps a miss for `takeDeferredReadAhead`. False after the blob's first lookup of sources.
        mutating func deferReadAhead(after chunk: Int) -> Bool {
            guard earlyMisses != nil else { return false }
            earlyMisses?.append(chunk)
            return true
        }

        /// Notes a lookup of sources, and returns the misses whose read-ahead has waited for it.
        mutating func takeDeferredReadAhead() -> [Int] { earlyMisses.take() ?? [] }

        /// Notes an access, and returns the chunks that its reader will want next.
        mutating func readAhead(
            after chunk: Int, _ limits: ReadAheadDetector.Limits, _ roundTrip: RoundTrip
        ) -> Range<Int> {
            guard description != nil, !isTraced(chunk) else { return 0..<0 }
            if detector == nil {
                detector = ReadAheadDetector(chunkCount: chunkCount, rawSize: rawSize, limits: limits)
                detector?.files = files
            }
            return detector?.access(chunk, roundTrip) ?? 0..<0
        }

        /// Notes a miss, and returns the neighbors to fetch while its reader waits.
        mutating func readAround(
            _ chunk: Int, _ limits: ReadAheadDetector.Limits, _ roundTrip: RoundTrip, isPending: (ChunkKey) -> Bool
        ) -> [Int] {
            guard roundTrip != .negligible, !isTraced(chunk) else { return [] }
            var policy: ReadAround =
                around ?? ReadAround(chunkCount: chunkCount, rawSize: rawSize, maxBytes: limits.maxAroundBytes)
            defer { around = policy }
            return policy.miss(chunk, roundTrip) {
                isResident($0) ? .resident : isPending(ChunkKey(id, $0)) ? .pending : .absent
            }
        }

        fileprivate mutating func forgetHandle() {
            (handle, residency, traced, detector, around) = (nil, [], [], nil, nil)
            (learned, earlyMisses, earlyRelays) = (([], 0), [], [])
        }

        mutating func setResident(_ chunk: Int) {
            if chunk >> 3 < residency.count { residency[chunk >> 3] |= 1 << UInt8(chunk & 7) }
        }
    }

    /// No number is used twice, since answers and jobs may still name a blob that is gone.
    private var entries: [BlobID: Entry] = [:]
    private var nextNumber: UInt32 = 0
    private var byKey: [BlobKey: BlobID] = [:]
    private var byHandle: [UInt32: BlobID] = [:]
    /// By the digest of a stored blob.
    private var byStored: SetTable<Digest, BlobID> = SetTable()
    /// The blobs that were read since the last snapshot.
    private var used: Set<BlobID> = []
    private static let noKey = BlobKey(blob: SHA256.hash([UInt8]()), index: SHA256.hash([UInt8]()))

    /// Misses of handles that are not attached yet. An image's first read may arrive before the reply that names its
    /// handles.
    private var orphans: [UInt32: [Int]] = [:]
    private var orphanCount = 0
    static let maxOrphans = 65_536

    var count: Int { entries.count }
    /// The number of items in all tables.
    var footprint: Int { entries.count + byKey.count + byHandle.count + byStored.count + used.count }

    /// Ids in use, ascending.
    var ids: [BlobID] { entries.keys.sorted() }
    var incompleteLayers: [BlobKey] {
        entries.values.filter { $0.handle != nil && !$0.isComplete && $0.description?.layout.index.file == nil }.map(
            \.key)
    }
    /// The handles that readers wait for, and that are not attached.
    var awaitedHandles: [UInt32] { Array(orphans.keys) }

    /// A blob that is gone has no handle and no description, and changes to it are dropped.
    subscript(_ id: BlobID) -> Entry {
        get { entries[id] ?? Entry(id: id, key: Self.noKey) }
        // In place: a setter would copy the entry's arrays for every chunk.
        _modify {
            if let at = entries.index(forKey: id) {
                yield &entries.values[at]
            } else {
                var gone = Entry(id: id, key: Self.noKey)
                yield &gone
            }
        }
    }

    mutating func noteAccess(_ key: ChunkKey, isMiss: Bool, now: Duration) {
        used.insert(key.blob)
        self[key.blob].noteAccess(key.chunk, isMiss: isMiss, now: now)
    }

    /// The blobs that were read since the last call.
    mutating func takeUsed() -> [BlobKey] { exchange(&used, with: []).compactMap { entries[$0]?.key } }

    /// The number of the blob with this key. A new blob is added.
    mutating func id(of key: BlobKey) -> BlobID {
        if let id: BlobID = byKey[key] { return id }
        let id = BlobID(nextNumber)
        nextNumber &+= 1
        (entries[id], byKey[key]) = (Entry(id: id, key: key), id)
        return id
    }

    func existing(_ key: BlobKey) -> BlobID? { byKey[key] }
    func id(ofHandle handle: UInt32) -> BlobID? { byHandle[handle] }
    func ids(storedAs digest: Digest) -> Set<BlobID> { byStored[digest] }

    /// The gate's name for a chunk; nil unless its blob is attached.
    func address(of key: ChunkKey) -> GateProtocol.ChunkAddress? {
        self[key.blob].handle.map { GateProtocol.ChunkAddress(blob: $0, chunk: UInt32(key.chunk)) }
    }

    /// Nil unless the chunk is resident.
    func address(ofResident chunk: Int, in blob: BlobKey) -> GateProtocol.ChunkAddress? {
        existing(blob).flatMap { self[$0].address(ofResident: chunk) }
    }

    /// Changes the images of a blob. Returns the digests of the variants that are new to it.
    @discardableResult
    mutating func changeImages(of id: BlobID, _ body: (inout Entry) -> Void) -> [Digest] {
        let before: [Digest] = self[id].images.storedDigests
        body(&self[id])
        for stored in before where !self[id].images.hasVariant(stored) { byStored.set(id, at: stored, isMember: false) }
        return self[id].images.storedDigests.filter { byStored.set(id, at: $0, isMember: true) }
    }

    mutating func attach(_ attachment: BlobAttachment) -> BlobID {
        let id = id(of: attachment.key)
        // Chunks that were filled after the gate was asked for the bits count as resident too.
        var residency = attachment.residency
        if self[id].handle == attachment.handle, case let old = self[id].residency, old.count == residency.count {
            for byte in residency.indices { residency[byte] |= old[byte] }
        }
        if let old: UInt32 = self[id].handle, byHandle[old] == id { byHandle[old] = nil }
        // A key that only served to refuse the readers of this handle.
        if let other: BlobID = byHandle[attachment.handle], self[other].isRefused { remove(other) }
        self[id].handle = attachment.handle
        self[id].chunkCount = attachment.chunkCount
        self[id].rawSize = attachment.rawSize
        self[id].residency = residency
        byHandle[attachment.handle] = id
        return id
    }

    /// Keeps a miss until its handle is attached. False when too many are kept.
    mutating func keepOrphan(_ chunk: Int, handle: UInt32) -> Bool {
        guard orphanCount < Self.maxOrphans else { return false }
        orphans[handle, default: []].append(chunk)
        orphanCount += 1
        return true
    }

    func hasOrphans(of handle: UInt32) -> Bool { orphans[handle] != nil }

    mutating func takeOrphans(of handle: UInt32) -> [Int] {
        let chunks: [Int] = orphans.removeValue(forKey: handle) ?? []
        orphanCount -= chunks.count
        return chunks
    }

    /// Forgets all handles and resident chunks, since they were valid only on the connection that has ended.
    mutating func detachAll() {
        byHandle = [:]
        orphans = [:]
        orphanCount = 0
        for id in ids {
            self[id].forgetHandle()
            self[id].parkedMisses = []
        }
    }

    /// Forgets a blob that the gate does not have.
    mutating func remove(_ id: BlobID) {
        changeImages(of: id) { $0.images = BlobImages() }
        guard let entry: Entry = entries.removeValue(forKey: id) else { return }
        byKey[entry.key] = nil
        if let handle: UInt32 = entry.handle, byHandle[handle] == id { byHandle[handle] = nil }
        used.remove(id)
    }
}

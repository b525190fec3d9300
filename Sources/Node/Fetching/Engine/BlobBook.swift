import Catalogue
import ChunkModel
import ChunkResolution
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
struct BlobBook {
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
        var detector: ReadAheadDetector?
        private var around: ReadAround?
        /// The chunks of each file that has several; nil when they are not known.
        var files: [Range<Int>]?
        /// Whether no description could be found. Readers then get an error at once.
        var isRefused = false
        /// Misses that came before the description.
        var waiting: [Int] = []
        /// Chunks that peers asked this node to fetch before the gate had opened the blob.
        var earlyRelays: Set<Int> = []
        /// Misses before the first lookup of sources; nil after it. Their read-ahead waits for it, since what suits a
        /// distant registry is waste when peers deliver.
        var earlyMisses: [Int]? = []
        /// Chunks that an access trace names, as bits like those of `residency`. They start no read-ahead: the trace
        /// names the next chunks itself, and knows where files end.
        var traced: [UInt8] = []
        /// Whether the blob was read since the last snapshot.
        var isUsed = false
        /// The last time at which a chunk was read for the first time.
        var lastAccess: Duration?
        /// The chunks of a learned trace, and the misses of other chunks since it arrived.
        private var learned: (chunks: Set<Int>, surprises: Int) = ([], 0)
        /// Misses outside a learned trace after which it no longer limits read-ahead. It comes from any peer, and can
        /// cost a reader only this many round trips.
        private static let maxSurprises: Int = 16

        init(id: BlobID, key: BlobKey) { (self.id, self.key) = (id, key) }

        func isResident(_ chunk: Int) -> Bool { Self.isSet(chunk, residency) }
        func isTraced(_ chunk: Int) -> Bool { Self.isSet(chunk, traced) }

        private static func isSet(_ chunk: Int, _ bits: [UInt8]) -> Bool {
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
            (isUsed, lastAccess) = (true, now)
            guard isMiss, !learned.chunks.isEmpty, !learned.chunks.contains(chunk) else { return }
            learned.surprises += 1
            // The detector starts again, since chunks that it counts as requested were left out.
            if learned.surprises >= Self.maxSurprises { (learned, detector) = (([], 0), nil) }
        }

        /// Whether a reader of `chunk` may want `guess`. One that follows a learned trace is expected to stay within it.
        func isLikely(_ guess: Int, after chunk: Int) -> Bool {
            !learned.chunks.contains(chunk) || learned.chunks.contains(guess)
        }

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

    private var entries: [Entry] = []
    private var byKey: [BlobKey: Int] = [:]
    private var byHandle: [UInt32: Int] = [:]

    /// Misses of handles that are not attached yet. An image's first read may arrive before the reply that names its
    /// handles.
    private var orphans: [UInt32: [Int]] = [:]
    private var orphanCount = 0
    static let maxOrphans = 65_536

    var count: Int { entries.count }

    /// Ids in use, ascending.
    var ids: [BlobID] { entries.map(\.id) }

    subscript(_ id: BlobID) -> Entry {
        get { entries[Int(id.number)] }
        // In place: a setter would copy the entry's arrays for every chunk.
        _modify { yield &entries[Int(id.number)] }
    }

    /// The blobs that were read since the last call.
    mutating func takeUsed() -> [BlobKey] {
        defer { for number in entries.indices { entries[number].isUsed = false } }
        return entries.filter(\.isUsed).map(\.key)
    }

    /// The number of the blob with this key. A new blob is added.
    mutating func id(of key: BlobKey) -> BlobID {
        if let number = byKey[key] { return entries[number].id }
        let id = BlobID(UInt32(entries.count))
        entries.append(Entry(id: id, key: key))
        byKey[key] = entries.count - 1
        return id
    }

    func existing(_ key: BlobKey) -> BlobID? { byKey[key].map { entries[$0].id } }
    func id(ofHandle handle: UInt32) -> BlobID? { byHandle[handle].map { entries[$0].id } }

    mutating func attach(_ attachment: BlobAttachment) -> BlobID {
        let id = id(of: attachment.key)
        let number = Int(id.number)
        // Chunks that were filled after the gate was asked for the bits count as resident too.
        var residency = attachment.residency
        if entries[number].handle == attachment.handle, entries[number].residency.count == residency.count {
            for byte in residency.indices { residency[byte] |= entries[number].residency[byte] }
        }
        entries[number].handle = attachment.handle
        entries[number].chunkCount = attachment.chunkCount
        entries[number].rawSize = attachment.rawSize
        entries[number].residency = residency
        byHandle[attachment.handle] = number
        return id
    }

    /// Keeps a miss until its handle is attached. False when too many are kept.
    mutating func keepOrphan(_ chunk: Int, handle: UInt32) -> Bool {
        guard orphanCount < Self.maxOrphans else { return false }
        orphans[handle, default: []].append(chunk)
        orphanCount += 1
        return true
    }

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
        for number in entries.indices {
            entries[number].forgetHandle()
            entries[number].waiting = []
        }
    }

    /// Forgets a blob that the gate has removed.
    mutating func detach(_ id: BlobID) {
        let number = Int(id.number)
        if let handle = entries[number].handle { byHandle[handle] = nil }
        entries[number].forgetHandle()
        entries[number].images = BlobImages()
        entries[number].knownOrigins = []
        entries[number].knownDescriptions = [:]
        entries[number].isRefused = false
        entries[number].files = nil
    }
}

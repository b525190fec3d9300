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
    /// An image that has a blob.
    struct Image {
        var isMounted: Bool
        var origins: [(origin: Origin, isProven: Bool)]
        /// The description of the blob from the image's manifest.
        let given: BlobDescription
        /// False while the places of a layer are suspected of leading to wrong bytes.
        var usesPlaces = true
        var description: BlobDescription { usesPlaces ? given : given.withoutPlaces }
        var manifest: Digest { given.manifest }
    }

    struct Entry {
        let id: BlobID
        let key: BlobKey
        var handle: UInt32?
        var chunkCount = 0
        var rawSize: UInt64 = 0
        var residency: [UInt8] = []
        /// The images that have the blob, with their repositories. The image that was described last comes last.
        var images: [Image] = []
        /// The description from the last image. All images cut the blob into the same chunks.
        var description: BlobDescription? { images.last?.description }
        /// The repositories that the scheduler knows.
        var knownOrigins: [BlobOrigin] = []
        var detector: ReadAheadDetector?
        private var around: ReadAround?
        /// The chunks of each file that has several; nil when they are not known.
        var files: [Range<Int>]?
        /// Whether no description could be found. Readers then get an error at once.
        var isRefused = false
        /// Misses that came before the description.
        var waiting: [Int] = []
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

        /// All repositories that name the blob, each once, the last described first.
        var origins: [BlobOrigin] {
            var found: [Origin: (isMounted: Bool, isProven: Bool)] = [:]
            var order: [Origin] = []
            for image in images.reversed() {
                for (origin, isProven) in image.origins {
                    if found[origin] == nil { order.append(origin) }
                    let known = found[origin] ?? (false, false)
                    found[origin] = (known.isMounted || image.isMounted, known.isProven || isProven)
                }
            }
            return order.map {
                BlobOrigin(
                    $0, isMounted: found[$0]?.isMounted == true, isProven: found[$0]?.isProven == true,
                    isStream: description(at: $0)?.layout.isStream == true)
            }
        }

        /// The repositories of the images whose stored blob has a digest that `isWanted`.
        func origins(ofStored isWanted: (Digest) -> Bool) -> Set<Origin> {
            Set(images.filter { isWanted($0.given.stored.digest) }.flatMap(\.origins).map(\.origin))
        }

        /// The description of the blob in a repository, from an image that names this repository. Images that the
        /// registry has confirmed go before others. So an image with a wrong manifest causes wrong requests only to its
        /// own repositories. Among equals, mounted images go first, then those whose blob can be read in parts.
        func description(at origin: Origin) -> BlobDescription? {
            let naming = images.filter { $0.origins.contains { $0.origin == origin } }
            let proven = naming.filter { $0.origins.contains { $0.origin == origin && $0.isProven } }
            func rank(_ image: Image) -> Int { (image.isMounted ? 0 : 2) + (image.description.layout.isStream ? 1 : 0) }
            return (proven.isEmpty ? naming : proven).reversed().min { rank($0) < rank($1) }?.description
        }

        /// Another image whose description of this blob contradicts a new image's.
        func image(contradicting new: BlobDescription) -> Image? {
            images.contains { $0.manifest == new.manifest } ? nil : images.first { !$0.given.agrees(with: new) }
        }

        mutating func noteUnmounted(_ manifest: Digest) {
            for number in images.indices where images[number].manifest == manifest {
                images[number].isMounted = false
                // A repository that no registry has confirmed counts only while the image is in use, unless there is no
                // other.
                let proven = images[number].origins.filter(\.isProven)
                if !proven.isEmpty { images[number].origins = proven }
            }
        }

        mutating func usePlaces(_ isUsed: Bool, in manifest: Digest) {
            for number in images.indices where images[number].manifest == manifest {
                images[number].usesPlaces = isUsed
            }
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
            (learned, earlyMisses) = (([], 0), [])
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
        entries[number].images = []
        entries[number].knownOrigins = []
        entries[number].isRefused = false
        entries[number].files = nil
    }
}

import ChunkCore

/// The number that this agent gives to a blob, from its start to its end. Unlike the gate's handles it outlives a
/// connection.
package struct BlobID: Hashable, Comparable, Sendable, CustomStringConvertible {
    package let number: UInt32
    package init(_ number: UInt32) { self.number = number }
    package static func < (a: BlobID, b: BlobID) -> Bool { a.number < b.number }
    package var description: String { "b\(number)" }
}

/// One chunk of one blob.
package struct ChunkKey: Hashable, Comparable, Sendable, CustomStringConvertible {
    package let blob: BlobID
    package let chunk: Int
    package init(_ blob: BlobID, _ chunk: Int) {
        self.blob = blob
        self.chunk = chunk
    }

    package static func < (a: ChunkKey, b: ChunkKey) -> Bool { (a.blob, a.chunk) < (b.blob, b.chunk) }
    package var description: String { "\(blob).\(chunk)" }
}

/// The reason why a chunk is wanted. A lower rank is never started while a higher one could be.
package enum FetchRank: Int, Comparable, Sendable, CaseIterable {
    /// A reader is blocked on it.
    case demand
    /// Another node asked this one to fetch it, and waits.
    case relayed
    /// A sequential reader is about to ask for it.
    case readAhead
    /// An access trace says that it will be read soon.
    case replay
    /// Hydration, prefetch and repair. No reader waits.
    case background

    package static func < (a: FetchRank, b: FetchRank) -> Bool { a.rawValue < b.rawValue }
}

/// A source of a chunk. The shell lists sources in the order in which they are tried.
package enum FetchSource: Hashable, Sendable, CustomStringConvertible {
    /// A resident chunk of the same digest on this node.
    case local(ChunkKey)
    /// Another node. With `fetch` it is the node that fetches the chunk for others, itself or from the next node above
    /// it, and may be waited for. Otherwise it is only asked for a chunk that it has.
    case peer(NodeName, fetch: Bool)
    /// A repository that names the blob, mirrors of its registry included; or a store, which has blobs of any image.
    case registry(Origin)

    /// The place of the registries among located sources. The scheduler puts the blob's repositories there.
    package static let registry = FetchSource.registry(.own)

    package var description: String {
        switch self {
        case .local(let key): "local(\(key))"
        case .peer(let name, let fetch): "peer(\(name)\(fetch ? ", to fetch" : ""))"
        case .registry(.own): "registry"
        case .registry(let origin): "registry(\(origin.registry), repository \(origin.repository))"
        }
    }

    /// The repository; nil for other sources.
    package var origin: Origin? { if case .registry(let origin) = self { origin } else { nil } }

    /// Whether it is a peer that may have to download the chunks first.
    var isParent: Bool { if case .peer(_, fetch: true) = self { true } else { false } }

    /// The peer; nil for other sources.
    package var peer: NodeName? { if case .peer(let name, _) = self { name } else { nil } }
}

/// The sources of one chunk, best first; empty when there are none.
package struct LocatedChunk: Equatable, Sendable {
    package let key: ChunkKey
    package let sources: [FetchSource]
    /// The time that a reader waits for the first source before the next one is asked as well; nil is for ever.
    package let hedgeAfter: Duration?
    /// Peers that could give the chunk are busy. Look up its sources again after this time, and use `sources` only when
    /// the peers' time is over. Nil: use them now.
    package let again: Duration?
    /// The time that a peer which fetches the chunks itself may take for each further chunk.
    package let wait: Duration
    /// Whether a peer probably has the chunk, even if it cannot be asked now: it is in back-off, busy or restarting.
    package let expectsPeer: Bool
    /// The number of other nodes that are downloading the blob.
    package let downloaders: Int
    /// `PeerSelector.slowdown` of the first peer in `sources`.
    package let slowdown: Int

    package init(
        _ key: ChunkKey, _ sources: [FetchSource], hedgeAfter: Duration? = nil, again: Duration? = nil,
        wait: Duration = .zero, expectsPeer: Bool = false, downloaders: Int = 0, slowdown: Int = 1
    ) {
        self.slowdown = slowdown
        self.downloaders = downloaders
        self.expectsPeer = expectsPeer
        self.key = key
        self.sources = sources
        self.hedgeAfter = hedgeAfter
        self.again = again
        self.wait = wait
    }
}

/// The positions of a blob's chunks in the blob that the registry stores.
package struct BlobLayout: Sendable {
    /// Boundaries and digests of the raw chunks.
    package let index: ChunkIndex
    private let form: Form

    private enum Form: Equatable {
        case raw
        /// The end of each chunk's frame in the stored blob.
        case frames([UInt64])
        /// An archive that can be entered at some checkpoints only.
        case archive([Group])
    }

    /// Chunks of an archive that are read from the same checkpoint.
    package struct Group: Equatable, Sendable {
        package let chunks: Range<Int>
        /// The bytes of the stored archive that hold them.
        package let stored: Range<UInt64>
        /// Chunks after which reading may end early, each with the end of the bytes that hold all before it.
        package let stops: [Stop]

        package struct Stop: Equatable, Sendable {
            package let chunk: Int
            package let stored: UInt64

            package init(chunk: Int, stored: UInt64) {
                self.chunk = chunk
                self.stored = stored
            }
        }

        package init(chunks: Range<Int>, stored: Range<UInt64>, stops: [Stop] = []) {
            self.chunks = chunks
            self.stored = stored
            self.stops = stops
        }

        /// The first stop after a chunk.
        fileprivate func stop(after chunk: Int) -> Stop {
            stops.first { $0.chunk > chunk } ?? Stop(chunk: chunks.upperBound, stored: stored.upperBound)
        }
    }

    /// Makes the layout of a blob that is stored raw.
    package init(raw index: ChunkIndex) {
        self.index = index
        form = .raw
    }

    /// Makes the layout of a blob with one frame per chunk. Nil unless there is one frame size for each chunk, all
    /// above zero.
    package init?(_ index: ChunkIndex, frameSizes: some Collection<UInt32>) {
        guard frameSizes.count == index.count else { return nil }
        var end: UInt64 = 0
        var ends: [UInt64] = []
        ends.reserveCapacity(index.count)
        for size in frameSizes {
            guard size > 0 else { return nil }
            end += UInt64(size)
            ends.append(end)
        }
        self.index = index
        form = .frames(ends)
    }

    /// Makes the layout of an archive. Nil unless the groups have all chunks, in order.
    package init?(_ index: ChunkIndex, archive groups: [Group]) {
        var end = 0
        for group in groups {
            guard group.chunks.lowerBound == end, !group.chunks.isEmpty, !group.stored.isEmpty else { return nil }
            end = group.chunks.upperBound
        }
        guard end == index.count else { return nil }
        self.index = index
        form = .archive(groups)
    }

    /// Whether chunks arrive as compressed frames.
    package var hasFrames: Bool { if case .frames = form { true } else { false } }

    /// Whether the stored blobs of two layouts with the same index are alike.
    package func storesAlike(_ other: BlobLayout) -> Bool { form == other.form }

    /// The raw bytes of these chunks, as a peer sends them. Traps outside the index (a programmer error).
    package func rawRange(of chunks: Range<Int>) -> Range<UInt64> {
        guard !chunks.isEmpty else { return 0..<0 }
        return index[chunks.lowerBound].range.lowerBound..<index[chunks.upperBound - 1].range.upperBound
    }

    /// The bytes of the stored blob that hold these chunks. Traps outside the index (a programmer error).
    package func storedRange(of chunks: Range<Int>) -> Range<UInt64> {
        guard !chunks.isEmpty else { return 0..<0 }
        switch form {
        case .raw: return rawRange(of: chunks)
        case .frames(let ends):
            return (chunks.lowerBound == 0 ? 0 : ends[chunks.lowerBound - 1])..<ends[chunks.upperBound - 1]
        case .archive(let groups):
            let last = groups[Self.group(of: chunks.upperBound - 1, groups)]
            let first = groups[Self.group(of: chunks.lowerBound, groups)]
            return first.stored.lowerBound..<last.stop(after: chunks.upperBound - 1).stored
        }
    }

    /// Whether chunks come in groups, since the blob can be entered at some checkpoints only.
    var hasGroups: Bool { if case .archive = form { true } else { false } }

    /// Whether the stored blob is read as a whole for any of its chunks.
    package var isStream: Bool {
        guard case .archive(let groups) = form else { return false }
        return groups.count == 1 && groups[0].stops.isEmpty && index.count > 1
    }

    /// A chunk's share of the stored bytes that come when it is asked for.
    package func storedShare(of chunk: Int) -> UInt64 {
        let all = comingAlong(with: chunk..<chunk + 1)
        return UInt64(Double(storedRange(of: all).count) * Double(index[chunk].size) / Double(rawRange(of: all).count))
    }

    /// The chunks that come along when the registry is asked for these. An archive is decompressed from the beginning of a
    /// group to the next stop.
    package func comingAlong(with chunks: Range<Int>) -> Range<Int> {
        guard case .archive(let groups) = form, !chunks.isEmpty else { return chunks }
        let last = groups[Self.group(of: chunks.upperBound - 1, groups)]
        let first = groups[Self.group(of: chunks.lowerBound, groups)]
        return first.chunks.lowerBound..<last.stop(after: chunks.upperBound - 1).chunk
    }

    private static func group(of chunk: Int, _ groups: [Group]) -> Int {
        groups.dropLast().firstSortedIndex { $0.chunks.upperBound > chunk }
    }
}

/// The state of a chunk that is wanted.
package struct Whereabouts: Equatable, Sendable {
    /// The step that the chunk is at. The raw value is on the wire of the control API.
    package enum Step: String, CaseIterable, Sendable {
        /// Its sources are looked up.
        case locating
        /// Its turn has not come.
        case queued
        /// A source failed; the next attempt is timed.
        case backingOff
        /// Peers that could give it are busy. They are asked again.
        case waitingForPeers
        case copying
        case fetching
        /// The gate has its bytes.
        case writing
        /// The disk is full.
        case evicting = "makingRoom"
    }

    package let step: Step
    /// The source that is asked now, or next.
    package let source: FetchSource?
    /// The time when the present request began.
    package let begun: Duration?
    /// A second source, which is asked as well since the first takes long.
    package let second: FetchSource?
    /// The sources that were asked so far, in order, each once; at most `maxAsked`.
    package let asked: [FetchSource]
    /// Number of requests to the current source.
    package let attempts: Int

    package static let maxAsked = 8
}

/// The reason why a source gave nothing.
package enum FetchFailure: Error, Equatable, Sendable {
    /// The same request may succeed later. `retryAfter` is the source's wish.
    case transient(retryAfter: Duration?)
    /// Like `transient`: the source refuses credentials that may still be replaced.
    case denied
    /// The same request will not succeed: no such blob, or credentials refused.
    case permanent
    /// The source does not have the blob now. Others may have it, so ask the next source.
    case absent
    /// Like `transient`, but the cause is on this node, such as a lack of space. It does not count against the source.
    case local

    var isRefusal: Bool { self == .permanent || self == .absent }
}

/// One request: consecutive chunks of a blob from a registry or a peer.
package struct RangePlan: Equatable, Sendable {
    package let id: UInt64
    package let blob: BlobID
    package let source: FetchSource
    package let chunks: Range<Int>
    /// Byte range in the stored blob. For a peer, which sends raw bytes, it is the range in the raw blob.
    package let stored: Range<UInt64>
    package let rank: FetchRank
    /// Ask past caches, since bytes from a cache did not match their digest. Chunks of an archive are checked
    /// before the gate gets them, and a wrong one is `undecodable`.
    package let bypassCaches: Bool
    /// The chunk is on disk with wrong bytes: overwrite it.
    package let repair: Bool
    /// The time that a peer which has to fetch the chunks first may take for each further chunk; zero for every other
    /// source.
    package let wait: Duration
    /// Bytes at the end of a long range that are not charged to the download limits yet: see `FetchScheduler.pay`.
    package var unpaid = 0
    /// Whether it pauses while readers are blocked: background work on a link without spare capacity.
    package var yieldsToReaders: Bool = false
}

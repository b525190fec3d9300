/// The reason why a blob cannot be completed.
package enum Loss: Equatable, Sendable {
    /// Every repository has refused a chunk, and no peer is known to have it.
    case refused
    /// The only source of a chunk sends wrong bytes.
    case damaged
    /// No source has given a chunk for `FetchLimits.unavailableAfter`.
    case unavailable
}

/// The chunks that could not be fetched: one per blob, which stands for the others until it arrives.
struct LossTable {
    private struct Entry {
        let chunk: Int
        let loss: Loss
        let since: Duration
        /// Whether every repository has refused it, but readers still wait for new credentials.
        var isDenied: Bool = false
    }

    private var entries: [BlobID: Entry] = [:]

    /// An outage does not replace an earlier entry, so that the time of its beginning is kept.
    mutating func note(_ key: ChunkKey, _ loss: Loss, now: Duration) {
        guard loss != .unavailable || entries[key.blob] == nil else { return }
        entries[key.blob] = Entry(chunk: key.chunk, loss: loss, since: now)
    }

    mutating func noteDenied(_ key: ChunkKey, now: Duration) {
        note(key, .unavailable, now: now)
        entries[key.blob]?.isDenied = true
    }

    /// The chunks that every repository has refused, for good or until credentials are replaced.
    var refused: [ChunkKey] {
        entries.filter { $0.value.isDenied || $0.value.loss == .refused }.map { ChunkKey($0.key, $0.value.chunk) }
            .sorted()
    }

    /// Notes that a chunk is resident. `source` is nil when it is not known.
    mutating func noteArrived(_ key: ChunkKey, from source: FetchSource?) {
        guard let entry: Entry = entries[key.blob] else { return }
        // A repository that gives one chunk has all of them. A peer may lack the others.
        let isBack: Bool = source?.origin != nil && entry.loss != .damaged
        if isBack || entry.chunk == key.chunk { entries[key.blob] = nil }
    }

    mutating func forget(_ blob: BlobID) { entries[blob] = nil }

    func list(now: Duration, unavailableAfter: Duration) -> [(key: ChunkKey, loss: Loss)] {
        entries.filter { $0.value.loss != .unavailable || now - $0.value.since >= unavailableAfter }
            .map { (key: ChunkKey($0.key, $0.value.chunk), loss: $0.value.loss) }.sorted { $0.key < $1.key }
    }
}

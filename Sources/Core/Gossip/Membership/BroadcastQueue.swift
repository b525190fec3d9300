/// News to be gossiped. The queue holds only the subjects of the news. The content is looked up when a frame is built,
/// so the newest state is always sent.
///
/// News that was sent the fewest times goes first, and the newest of it before the rest (as in memberlist's
/// TransmitLimitedQueue). News that was sent often enough is dropped.
struct BroadcastQueue {
    /// A member's slot.
    typealias Subject = Int

    private struct Entry {
        let subject: Subject
        /// Distinguishes an entry from a newer one about the same subject.
        let stamp: UInt64
    }

    /// The entries by the number of times that they were sent; the newest last.
    private var levels: [[Entry]] = []
    private var current: [Subject: UInt64] = [:]
    private var stamp: UInt64 = 0

    var isEmpty: Bool { current.isEmpty }
    var count: Int { current.count }

    func contains(_ subject: Subject) -> Bool { current[subject] != nil }

    /// Queues news about a subject in place of older news. `sent` is the number of times that it counts as sent
    /// already.
    mutating func add(_ subject: Subject, sent: Int = 0) {
        if current[subject] == nil, current.count >= MembershipLimits.maxBroadcasts { dropMostSent() }
        stamp += 1
        current[subject] = stamp
        while levels.count <= sent { levels.append([]) }
        levels[sent].append(Entry(subject: subject, stamp: stamp))
        // Replaced entries are normally dropped when news is taken. A node without other members never takes any.
        if levels[sent].count > 2 * current.count + 64 {
            levels[sent].removeAll { current[$0.subject] != $0.stamp }
        }
    }

    mutating func remove(_ subject: Subject) { current[subject] = nil }

    private mutating func dropMostSent() {
        for level in levels.indices.reversed() {
            // The first entry of a level is the oldest.
            while let entry = levels[level].first {
                levels[level].removeFirst()
                if current[entry.subject] == entry.stamp {
                    current[entry.subject] = nil
                    return
                }
            }
        }
    }

    /// Takes news that fits into `bytes`. `item` gets a subject and the number of times that it was sent, and returns
    /// the present news about it, or nil when there is none any more. `limit` is the number of times that news is sent.
    mutating func take(bytes: Int, limit: Int, item: (Subject, Int) -> GossipItem?) -> [GossipItem] {
        guard !current.isEmpty else { return [] }
        var left = bytes
        var items: [GossipItem] = []
        var moved: [(level: Int, entry: Entry)] = []
        for level in levels.indices {
            var kept: [Entry] = []
            while let entry = levels[level].popLast() {
                guard current[entry.subject] == entry.stamp else { continue }
                guard let news = item(entry.subject, level) else {
                    current[entry.subject] = nil
                    continue
                }
                // A few items that are too large are skipped, so that smaller ones fill the rest.
                guard news.byteBound <= left, items.count < MembershipLimits.maxItemsPerFrame else {
                    kept.append(entry)
                    if kept.count > 4 { break }
                    continue
                }
                left -= news.byteBound
                items.append(news)
                if level + 1 < limit {
                    moved.append((level + 1, entry))
                } else {
                    current[entry.subject] = nil
                }
            }
            levels[level].append(contentsOf: kept.reversed())
            if kept.count > 4 { break }
        }
        // Entries move to the next level only now, so that none is taken twice for one frame.
        for (level, entry) in moved.reversed() {
            while levels.count <= level { levels.append([]) }
            levels[level].append(entry)
        }
        return items
    }
}

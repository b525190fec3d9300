import OCISpec

/// The URLs to which blobs were redirected, so that a range does not cost a request to the registry. Pure.
///
/// A URL has no lifetime here: it is used until its host refuses it. While the registry is throttled or unavailable,
/// it is the only way to the blob.
struct RedirectCache {
    struct Key: Hashable, Sendable {
        let endpoint: Endpoint
        let target: String
    }

    private struct Entry {
        let policy: RedirectPolicy
        var lastUse: UInt64
        /// Whether the last request to the URL failed without being refused.
        var hasFailed: Bool = false
    }

    /// Limit of remembered blobs: 100 images of 20 layers, about 4 MiB of signed URLs. The least recently used one is
    /// dropped.
    static let maxEntries: Int = 2048
    private var entries: [Key: Entry] = [:]
    private var uses: UInt64 = 0

    var count: Int { entries.count }

    mutating func store(_ policy: RedirectPolicy, for key: Key) {
        if entries[key] == nil, entries.count >= Self.maxEntries,
            let oldest = entries.min(by: { $0.value.lastUse < $1.value.lastUse })
        {
            entries[oldest.key] = nil
        }
        uses += 1
        entries[key] = Entry(policy: policy, lastUse: uses)
    }

    /// The redirect to use; nil when the registry has to be asked.
    mutating func find(_ key: Key) -> RedirectPolicy? {
        guard let entry = entries[key], !entry.hasFailed else { return nil }
        uses += 1
        entries[key]?.lastUse = uses
        return entry.policy
    }

    /// Notes a failure that may be temporary. The URL and the registry take turns, since either may be the one that
    /// still works.
    mutating func noteFailure(_ key: Key, wasRemembered: Bool) { entries[key]?.hasFailed = wasRemembered }

    /// Forgets a URL that was refused, unless a parallel request has replaced it already.
    mutating func noteRefusal(of url: HTTPURL, for key: Key) {
        if entries[key]?.policy.current == url { entries[key] = nil }
    }

    mutating func remove(_ key: Key) { entries[key] = nil }
}

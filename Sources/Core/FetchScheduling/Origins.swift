/// A repository that has a blob's chunks, named by numbers that the shell assigns.
package struct Origin: Hashable, Sendable {
    /// Registries are numbered from 0. Repositories of one registry share its slots: see `FetchScheduler.freeSlots`.
    package let registry: Int
    package let repository: Int

    package init(registry: Int, repository: Int) {
        self.registry = registry
        self.repository = repository
    }

    /// Stands for the blob's own repositories among located sources. The scheduler replaces it by them.
    package static let own = Origin(registry: 0, repository: 0)
}

/// A repository that names one blob, and the reasons to ask it.
package struct BlobOrigin: Equatable, Sendable {
    package let origin: Origin
    /// Whether a mounted image has the blob from there.
    package let isMounted: Bool
    /// Whether the registry has shown that it has the image there.
    package let isProven: Bool
    /// Whether it is a store, which is asked before registries.
    package let isStore: Bool
    /// Whether the blob can only be read as a whole there.
    package let isStream: Bool

    package init(
        _ origin: Origin, isMounted: Bool = true, isProven: Bool = true, isStore: Bool = false, isStream: Bool = false
    ) {
        self.isStream = isStream
        self.origin = origin
        self.isMounted = isMounted
        self.isProven = isProven
        self.isStore = isStore
    }
}

/// The order in which the repositories of a blob are asked.
///
/// Names that no registry has ever confirmed come last. So a name from a stranger costs a reader nothing while another
/// repository answers. The confirmed ones begin with those that have not failed since they last gave something. Among
/// equals, stores come first, and repositories that give only the whole blob last. Then the order is: repositories of
/// mounted images, those that have the image itself, the one that gave something last, the newest.
struct OriginTable {
    private struct Record {
        var worked: Duration?
        /// The last failure since it last worked.
        var failed: Duration?
    }

    /// Limit of repositories in one round: 8 × 3 s of `FetchLimits.registryTurn` fill a reader's deadline.
    static let limit = 8
    /// Limit of confirmed repositories per blob. They move up when the first ones refuse or fail.
    static let maxKnown: Int = 64

    private var origins: [BlobID: [BlobOrigin]] = [:]
    private var records: [Origin: Record] = [:]
    /// Failures of stores are not noted here, since a store itself knows when it is in trouble, and for how long.
    private var stores: Set<Origin> = []

    /// Replaces the repositories of a blob, given with the newest first. Those over the limit are dropped from the end
    /// of the order, so that many unconfirmed names displace none that works.
    mutating func set(_ list: [BlobOrigin], of blob: BlobID) {
        for entry in list where entry.isStore { stores.insert(entry.origin) }
        let all: [BlobOrigin] = sorted(list).enumerated().filter { $0.offset < Self.limit || $0.element.isProven }
            .map(\.element)
        origins[blob] = list.isEmpty ? nil : Array(all.prefix(Self.maxKnown))
    }

    mutating func forget(_ blob: BlobID) { origins[blob] = nil }

    mutating func forget(_ unused: [Origin]) { for origin in unused { records[origin] = nil } }

    func count(of blob: BlobID) -> Int { origins[blob]?.count ?? 0 }

    /// The repositories of a blob in the order in which they are asked; empty when none was named.
    func ordered(_ blob: BlobID, without refused: [Origin] = []) -> [Origin] {
        guard var list = origins[blob] else { return [] }
        if !refused.isEmpty { list.removeAll { refused.contains($0.origin) } }
        return list.count == 1 ? [list[0].origin] : sorted(list).prefix(Self.limit).map(\.origin)
    }

    /// Whether the repository has failed since it last worked.
    func hasFailed(_ origin: Origin) -> Bool { records[origin]?.failed != nil }

    mutating func noteWorked(_ origin: Origin, _ now: Duration) { records[origin] = Record(worked: now) }

    /// Notes that the repository refused, did not answer, or took too long.
    mutating func noteFailed(_ origin: Origin, _ now: Duration) {
        if !stores.contains(origin) { records[origin, default: Record()].failed = now }
    }

    private func sorted(_ list: [BlobOrigin]) -> [BlobOrigin] {
        list.enumerated().sorted { rank($0.element, $0.offset) < rank($1.element, $1.offset) }.map(\.element)
    }

    /// The position in the order. Lower is earlier.
    private func rank(_ entry: BlobOrigin, _ position: Int) -> (Int, Duration, Int, Int, Duration, Int) {
        let record = records[entry.origin]
        return (
            entry.isProven || record?.worked != nil ? 0 : 1, record?.failed ?? .seconds(-1),
            entry.isStore ? 0 : entry.isStream ? 2 : 1,
            (entry.isMounted ? 0 : 2) + (entry.isProven ? 0 : 1), .zero - (record?.worked ?? .zero), position
        )
    }
}

/// The order in which the entries of an image index, and of the indexes nested in it, are tried for a platform.
///
/// The order is containerd's: entries for the best platform first, then those that name none, each group as listed. The
/// caller downloads each entry. It passes an index to `enter`, and checks the config of an image whose entry names no
/// platform with `accepts`. Value type.
package struct IndexWalk: Sendable {
    /// Limit of nested indexes and entries without a platform that are downloaded for one search.
    package static let maxLookups: Int = 32

    /// The best first; nil for all images for Linux that need no `os.features`.
    private let platforms: [Platform]?
    /// The next entry is the last.
    private var pending: [Descriptor] = []
    private var lookups: Int = 0
    /// Platforms that were passed over, for the error message.
    private var offered: [Platform] = []

    package init(_ index: ImageIndex, for platforms: [Platform]?) {
        self.platforms = platforms
        enter(index)
    }

    /// Continues with the entries of a nested index.
    package mutating func enter(_ index: ImageIndex) {
        let entries: [Descriptor] = index.manifests.filter {
            MediaTypes.isManifest($0.mediaType) || MediaTypes.isIndex($0.mediaType)
        }
        let named: [Descriptor] = entries.filter { entry in entry.platform.map { accepts($0) } ?? false }
        let ranked: [Descriptor] = platforms?.flatMap { platform in named.filter { $0.platform == platform } } ?? named
        pending += (ranked + entries.filter { $0.platform == nil }).reversed()
    }

    /// The next entry to try; nil when there is none left.
    package mutating func next() throws(OCISpecError) -> Descriptor? {
        guard let entry = pending.popLast() else { return nil }
        if entry.platform == nil || MediaTypes.isIndex(entry.mediaType) { lookups += 1 }
        guard lookups <= Self.maxLookups else {
            throw OCISpecError(
                .limitExceeded,
                "image index has more than \(Self.maxLookups) nested indexes and entries without a platform")
        }
        return entry
    }

    /// Whether an image for this platform is wanted.
    package mutating func accepts(_ platform: Platform) -> Bool {
        // Attestations have the platform unknown/unknown.
        if platforms?.contains(platform) ?? (platform.os == "linux" && platform.features == nil) { return true }
        if offered.count < 16, !offered.contains(platform) { offered.append(platform) }
        return false
    }

    /// The error for a search that has found nothing.
    package var failure: OCISpecError {
        let names: [String] = offered.map { OCISpecError.quote($0.description, limit: 40) }
        return OCISpecError(
            .noMatchingPlatform,
            "image index has no manifest for \(platforms?.first?.description ?? "Linux"); it offers "
                + (names.isEmpty ? "none" : names.joined(separator: ", ")))
    }
}

import OCISpec

extension ImageReader {
    /// Entries for the images of an index and of the indexes nested in it, each with its platform. Never empty.
    /// - Parameters:
    ///   - platforms: the result is the one best image for them; nil for all images for Linux.
    ///   - source: the index's name, for messages.
    func images(in index: ImageIndex, for platforms: [Platform]?, of source: String) async throws -> [Descriptor] {
        var walk: IndexWalk = IndexWalk(index, for: platforms)
        var found: [Descriptor] = []
        do {
            while platforms == nil || found.isEmpty, var entry = try walk.next() {
                if MediaTypes.isIndex(entry.mediaType) {
                    if let nested = try await reader(of: entry).index() { walk.enter(nested) }
                    continue
                }
                if entry.platform == nil {
                    guard let platform = try await reader(of: entry).configuredPlatform(), walk.accepts(platform)
                    else { continue }
                    entry.platform = platform
                }
                found.append(entry)
            }
        } catch let error as OCISpecError { throw ImageBuildError(.badSource, source, cause: error) }
        if !found.isEmpty { return found }
        guard platforms != nil else { throw ImageBuildError(.badSource, "\(source) has no image for Linux") }
        throw ImageBuildError(.badSource, source, cause: walk.failure)
    }

    /// The platform in the image's config; nil for an artifact.
    private func configuredPlatform() async throws -> Platform? {
        let config: Descriptor = try await manifest(.current).manifest.config
        guard MediaTypes.isConfig(config.mediaType) else { return nil }
        return try ImageConfig(try await content(config, limit: OCILimits.maxConfigSize)).platform
    }
}

/// The kind of service that has the content of a reference.
package enum OriginKind: Sendable {
    case registry
    case hub

    package init(registry: String) { self = registry == Reference.hubRegistry ? .hub : .registry }
}

extension Reference {
    package var originKind: OriginKind { OriginKind(registry: registry) }

    /// Other origins have only files. chunkd generates their manifests, which therefore cannot be requested by digest.
    package var isInRegistry: Bool { originKind == .registry }

    /// Whether its revision is a full commit hash of the Hub.
    package var namesCommit: Bool { originKind == .hub && HubRevision.isGitID(tag ?? "") }
}

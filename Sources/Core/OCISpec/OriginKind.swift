/// The kind of service that has the content of a reference.
package enum OriginKind: Sendable {
    case registry
    case hub
    case bucket

    package init(registry: String) {
        switch registry {
        case Reference.hubRegistry: self = .hub
        case Reference.bucketRegistry: self = .bucket
        default: self = .registry
        }
    }
}

extension Reference {
    package var originKind: OriginKind { OriginKind(registry: registry) }

    /// Other origins have only files. chunkd generates their manifests, which therefore cannot be requested by digest.
    package var isInRegistry: Bool { originKind == .registry }

    /// Whether its revision is a full commit hash of the Hub.
    package var namesCommit: Bool { originKind == .hub && HubRevision.isGitID(tag ?? "") }
}

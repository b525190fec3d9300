import Integrity
import OCISpec

/// Decides per repository which images are shared with peers.
package struct SharingPolicy: Sendable, Equatable {
    package enum Policy: Sendable, Equatable {
        /// Shared with any node of the cluster. Ids on the wire are digests.
        case publicImage
        /// Shared only with nodes that have derived the image's key.
        case keyed
        /// Shared with no node.
        case none
        /// The repository is in no list. Private when its registry is given credentials, otherwise `publicImage`.
        case byCredentials
    }

    private let open: [RepositoryPattern]
    private let keyed: [RepositoryPattern]
    private let closed: [RepositoryPattern]

    /// Takes the lists of the settings.
    package init(
        publicImages: [RepositoryPattern] = [], keyedImages: [RepositoryPattern] = [],
        unshared: [RepositoryPattern] = []
    ) {
        (open, keyed, closed) = (publicImages, keyedImages, unshared)
    }

    /// The policy for a repository, `host/name`. If it is in several lists, the strictest wins.
    package func policy(of repository: String) -> Policy {
        if closed.contains(where: { $0.matches(repository) }) { return .none }
        if keyed.contains(where: { $0.matches(repository) }) { return .keyed }
        return open.contains { $0.matches(repository) } ? .publicImage : .byCredentials
    }

    /// Whether anything of a repository may go to nodes that lack the image's key.
    package func sharesLayers(of repository: String) -> Bool {
        [.publicImage, .byCredentials].contains(policy(of: repository))
    }

    package struct Sharing: Sendable, Equatable {
        /// Hides a private image's digest in the cluster view, and opens nothing. Nil for a public image.
        package let reportKey: ManifestKey?

        package var isPublic: Bool { reportKey == nil }
    }

    /// Nil when the image is not shared with peers. `isPublic` is only asked for a repository that is in no list.
    package func sharing(
        of repository: String, manifest: [UInt8], isPublic: @Sendable () async -> Bool
    ) async -> Sharing? {
        switch policy(of: repository) {
        case .none: nil
        case .publicImage: Sharing(reportKey: nil)
        case .keyed: Sharing(reportKey: ManifestKey(manifest: manifest))
        case .byCredentials: Sharing(reportKey: await isPublic() ? nil : ManifestKey(manifest: manifest))
        }
    }
}

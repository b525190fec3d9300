import Catalogue
import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// The images that the gate has, as far as the agent knows.
@ImageActor
package final class ImageTable: RetainedImages {
    /// What is known of an image in the gate, besides its `ImageStatus`.
    package struct State {
        package var info: GateProtocol.ImageInfo
        /// The names of all its blobs. `info` of a refused image lacks some blobs.
        package var names: [Digest]
        /// Empty until its manifest has been read.
        package var keys: [BlobKey]
        /// Whether its manifest has layers above those of `info`.
        package let lacksUpperLayers: Bool
        /// The best of its repositories; nil until its manifest has been read.
        package var repository: Reference?
        /// Whether it is known to be shared with every node of the cluster.
        package var isPublic: Bool = false
        /// On a node without peers, whether it needs no credentials; nil until that matters.
        fileprivate var isAnonymous: Bool?
        /// Whether it has a layer that the registry alone would take minutes to deliver to a reader.
        package var leansOnPeers: Bool = false

        var hasPrivateReaders: Bool { info.mounted && !isPublic }

        var report: ImageStatus.Report {
            guard info.isPartial else { return .whole(isMounted: info.mounted) }
            return info.isPendingPull ? .pendingPull : .layers(areAll: !lacksUpperLayers)
        }

        package init(info: GateProtocol.ImageInfo, keys: [BlobKey] = [], lacksUpperLayers: Bool = false) {
            (self.info, self.keys, names) = (info, keys, info.blobs.map(\.digest))
            self.lacksUpperLayers = lacksUpperLayers
        }
    }

    /// A read of a blob with more images than this says nothing about which of them is in use.
    static let maxImagesPerRead: Int = 16

    package var states = ImageStates()
    /// Whether it has all images of the gate.
    package var isComplete: Bool = false

    package nonisolated init() {}

    package func status(of digest: Digest) -> ImageStatus { states.status(of: digest) }
    package func apply(_ change: ImageStatus.Change, to digest: Digest) { states.apply(change, to: digest) }

    package var retained: Set<Digest> { states.images(in: .retained) }
    package var possiblyRetained: Set<Digest> { retained.union(states.images(in: .withheld)) }

    /// Whether it is a private image that the node may only retain, and for another repository.
    package func hides(_ digest: Digest, from repository: String) -> Bool {
        guard [.retained, .withheld].contains(status(of: digest).role) else { return false }
        return states[digest]?.isPublic != true && states[digest]?.repository?.name != repository
    }

    /// An image whose manifest has not been read yet may be of any repository.
    package func mayHavePrivateImage(of repository: String) async -> Bool {
        !isComplete
            || possiblyRetained.contains { image in
                guard let state = states[image], !state.isPublic else { return false }
                return state.repository?.name ?? repository == repository
            }
    }

    /// Whether one blob may get chunks from another. Any image can list a chunk's digest, so the source must belong to a
    /// public image, or to a repository that has the target too.
    package func mayCopy(from source: BlobKey, to target: BlobKey, _ dependencies: ImageDependencies) async -> Bool {
        let repositories = Set(states.images(with: target).compactMap { states[$0]?.repository?.name })
        let images = states.images(with: source)
        for state in images.lazy.compactMap({ self.states[$0] }) {
            if state.isPublic || state.repository.map({ repositories.contains($0.name) }) == true { return true }
        }
        // `isPublic` is what peers are told.
        guard dependencies.cluster == nil else { return false }
        for image in images where await isAnonymous(image, dependencies.registry) { return true }
        return false
    }

    private func isAnonymous(_ image: Digest, _ registry: RegistryClient) async -> Bool {
        if let known = states[image]?.isAnonymous { return known }
        guard let repository = states[image]?.repository else { return false }
        let found = await registry.isKnownAsAnonymous(repository.byDigest(image))
        states[image]?.isAnonymous = found
        return found
    }

    /// Makes an image the node's own. Returns whether it was retained or withheld.
    @discardableResult
    package func claim(_ digest: Digest) -> Bool {
        defer { apply(.claimed, to: digest) }
        return [.retained, .withheld].contains(status(of: digest).role)
    }

    package func isMounted(_ digest: Digest) -> Bool { states[digest]?.info.mounted == true }

    /// Those of these blobs that no image has, except maybe the one with this digest.
    package func alone(_ keys: [BlobKey], but digest: Digest? = nil) -> [BlobKey] {
        keys.filter { states.images(with: $0).allSatisfy { $0 == digest } }
    }

    /// The blobs of these images, each once.
    package func keys(of images: [Digest]) -> [BlobKey] {
        var seen: Set<BlobKey> = []
        return images.flatMap { states[$0]?.keys ?? [] }.filter { seen.insert($0).inserted }
    }

    /// The images that count as used when these blobs are read.
    package func images(using blobs: [BlobKey]) -> [Digest] {
        Array(Set(blobs.lazy.map(states.images(with:)).filter { $0.count <= Self.maxImagesPerRead }.joined()))
    }

    /// Reads the listings that are missing. Each is read once, when the first caller needs it.
    /// - Returns: false if one could not be read.
    @discardableResult
    package func readListings(_ dependencies: ImageDependencies) async -> Bool {
        var areAllRead: Bool = true
        for image in Array(states.unlisted) where states.unlisted.contains(image) {
            do {
                let listing: ManifestListing? = try await dependencies.disk.run { [content = dependencies.content] in
                    try content.readListing(of: image)
                }
                states.note(listing, of: image)
            } catch {
                // The next caller tries again.
                ToleratedErrors.note("cannot read a metadata file", error)
                areAllRead = false
            }
        }
        return areAllRead
    }
}

extension GateProtocol.ImageInfo {
    /// Whether containerd has yet to take the last layer of a pull. The gate has no view of the image until then.
    package var isPendingPull: Bool { isPartial && path.isEmpty }
}

/// `POST /v1/container-pulls`: chunksnap requests an image that containerd is pulling and that is not on the node. The
/// request stays open until the pull ends.
package struct ContainerPullRequest: Codable, Equatable, Sendable {
    package var manifestDigest: Digest
    /// The reference that containerd was asked to pull. The image is fetched from there.
    package var reference: String
    /// The image's first layer. It shows whether the image is native when the manifest cannot be fetched.
    package var firstLayer: Digest?
    /// The chain ID of a layer of an OCI image (OCI image-spec `config.md`). The layers above it are not needed.
    package var chain: Digest?
    /// The chain ID of the lowest layer that containerd lacks. It has those below, so they are not downloaded. Without
    /// either chain ID, the image is mounted as a whole.
    package var fromChain: Digest?

    package init(
        manifestDigest: Digest, reference: String, firstLayer: Digest? = nil, chain: Digest? = nil,
        fromChain: Digest? = nil
    ) {
        (self.manifestDigest, self.reference) = (manifestDigest, reference)
        (self.firstLayer, self.chain, self.fromChain) = (firstLayer, chain, fromChain)
    }
}

/// The result of `POST /v1/container-pulls`.
package struct ContainerPullReply: Codable, Equatable, Sendable {
    package var outcome: PullOutcome

    package init(outcome: PullOutcome) { self.outcome = outcome }
}

/// How a pull for containers ended: docs/internals/formats/containerd.md. chunksnap treats a value that it does not
/// know as `undecided`.
package enum PullOutcome: String, Codable, CaseIterable, Sendable {
    case mounted
    /// containerd downloads and unpacks the image.
    case leftToContainerd
    /// chunkd cannot find out what the image is. containerd may have other sources, and tries to pull it.
    case undecided
    /// Only chunkd can provide the image, and it could not.
    case failed
    /// The disk has no room for the image, even after eviction. containerd would need more.
    case noSpace
    /// The image may be native, and chunkgate is unavailable, timed out or has no space.
    case nodeUnavailable
}

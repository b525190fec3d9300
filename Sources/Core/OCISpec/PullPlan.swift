import ChunkCore

/// How an image is pulled for containers, and why: docs/use/images.md. A value.
package struct PullPlan: Equatable, Sendable {
    package enum Method: String, Sendable {
        /// chunkd mounts the image, and downloads file data when it is read.
        case lazy
        /// chunkd downloads the layers that have no index, and then mounts the image.
        case full
        /// containerd downloads and unpacks the image.
        case containerd
    }

    /// What is known so far. Further facts never give an image back to chunkd, so a caller may stop at `containerd`.
    package struct Facts: Sendable {
        /// The image was built by `chunkctl image build`.
        package var isNative: Bool = false
        /// The error or the limit that chunkd has met with this image.
        package var obstacle: String?
        /// The repository is in `snapshotter.unpacked`.
        package var isExcluded: Bool = false
        /// chunkgate trusts at least one authority of indexers.
        package var trustsIndexer: Bool = false
        /// chunkd would have to download the manifest from a registry that counts manifests and has answered 429.
        package var isRateLimited: Bool = false
        /// Layers that are not on the node and have no trusted index.
        package var missingLayers: Int = 0

        package init() {}
    }

    package let method: Method
    package let reason: String

    package init(_ facts: Facts) {
        (method, reason) =
            if facts.isNative {
                (.lazy, "it is a native image, which containerd cannot unpack")
            } else if let obstacle = facts.obstacle {
                (.containerd, "chunkd cannot pull it: \(obstacle)")
            } else if facts.isExcluded {
                (.containerd, "its repository is in snapshotter.unpacked")
            } else if !facts.trustsIndexer {
                (.containerd, "this node trusts no indexer")
            } else if facts.isRateLimited {
                (.containerd, "the registry has recently refused a manifest with status 429")
            } else if facts.missingLayers == 0 {
                (.lazy, "every layer has a trusted index or is on the node")
            } else {
                (.full, "layers without a trusted index: \(facts.missingLayers)")
            }
    }

    /// What is known about an image that chunkd could not mount.
    package struct Failure: Sendable {
        package enum Kind: Sendable { case native, oci, unknown }

        package var kind: Kind = .unknown
        /// Only lower layers were requested. containerd has snapshots of them, so it would not unpack them.
        package var isChain: Bool = false
        /// The error came from chunkgate or the disk, which containerd needs too.
        package var isOfNode: Bool = false

        package init() {}
    }

    /// Who provides an image after an error in chunkd.
    package static func outcome(after failure: Failure) -> PullOutcome {
        switch failure.kind {
        case .oci where !failure.isChain: .leftToContainerd
        case .oci, .native: .failed
        // containerd may have sources that chunkd lacks. A native image fails there, and the kubelet retries it.
        case .unknown: failure.isOfNode ? .nodeUnavailable : .undecided
        }
    }
}

import ChunkCore

/// Why chunkd left a pull to containerd.
package enum HandoverReason: String, CaseIterable, Sendable {
    /// Its repository is in `snapshotter.unpacked`.
    case excluded
    case noIndexer = "no_indexer"
    case rateLimited = "rate_limited"
    /// chunkd has met an error or a limit.
    case obstacle
}

/// A pull of an image by containerd, in which chunkd took part.
package struct RecentPull: Codable, Equatable, Sendable {
    package enum Method: String, Codable, CaseIterable, Sendable {
        /// The pull ended before the image's file data was downloaded.
        case lazy
        /// chunkd downloaded at least one layer before the pull ended.
        case full
        /// The snapshotter left the image to containerd.
        case containerd
        /// containerd pulled the image through the mirror, without the snapshotter.
        case mirror
        /// Only a newer chunkd knows the method.
        case other

        package init(from decoder: any Decoder) throws {
            self = Method(rawValue: try decoder.singleValueContainer().decode(String.self)) ?? .other
        }
    }

    package enum Supplier: String, Codable, CaseIterable, Sendable {
        /// A registry or a bucket, also through a peer.
        case origin
        case peers
    }

    /// The mirror sees no tags, so its pulls have only the repository.
    package var reference: String
    package var manifestDigest: Digest
    package var method: Method
    /// For `full`, why the first such layer was not lazy, as in `explain`. For `containerd`: `excluded`, `no_indexer`,
    /// `rate_limited` or `obstacle`.
    package var reason: String?
    /// When containerd first asked for the image.
    package var unixSeconds: Double
    /// Time until the pull could return. For `containerd` and `mirror`, time until the mirror had the last
    /// byte; nil if the mirror downloaded nothing.
    package var seconds: Double?
    /// Bytes of the image that have come from peers so far, including those after the pull. Chunks count with their share of
    /// the layer's size in the registry.
    package var peerBytes: UInt64 = 0
    /// The same from registries and buckets, as transferred.
    package var originBytes: UInt64 = 0
    /// The part of `seconds` in which the pull waited for data that the start would need; nil if it did not.
    package var delaySeconds: Double?
    /// True while the pull waits for that, and if it was canceled or failed meanwhile.
    package var isUnfinished: Bool?
    /// Time since the pull in which at least one read of the image was waiting for data; nil if none was.
    package var readWaitSeconds: Double?
    /// Where the data came from for most of that time: `origin` or `peers`. Nil if none has come for most of it.
    package var readWaitSource: String?

    package init(reference: String, manifestDigest: Digest, method: Method, unixSeconds: Double) {
        (self.reference, self.manifestDigest) = (reference, manifestDigest)
        (self.method, self.unixSeconds) = (method, unixSeconds)
    }

    package var downloadedBytes: UInt64 { peerBytes &+ originBytes }
}

/// A registry, or its token server or blob store, whose latest requests have all failed.
package struct RegistryOutage: Codable, Equatable, Sendable {
    /// `HOST[:PORT]`.
    package var host: String
    /// How the last request failed, in words.
    package var cause: String
    /// Number of requests that have failed since its last answer.
    package var failures: UInt64
    package var lastFailureSecondsAgo: Double

    package init(host: String, cause: String, failures: UInt64, lastFailureSecondsAgo: Double) {
        (self.host, self.cause) = (host, cause)
        (self.failures, self.lastFailureSecondsAgo) = (failures, lastFailureSecondsAgo)
    }
}

import ChunkCore

/// A download of whole files or layers that a mount, a volume or a prefetch waits for.
package struct DownloadStatus: Codable, Equatable, Sendable {
    /// As it was requested.
    package var reference: String
    /// While a bucket's objects are first read, they have no manifest, and this is a hash of their listing.
    package var manifestDigest: Digest
    package var doneBytes: UInt64 = 0
    package var totalBytes: UInt64 = 0
    /// `origin`, `peers` or `both`, of the latest pieces; nil before the first.
    package var source: String?
    /// Nil while nothing arrives.
    package var secondsLeft: Double?
    /// Why it is being retried now, or else why it last was.
    package var lastError: String?
    package var isRetrying: Bool = false

    package init(reference: String, manifestDigest: Digest) {
        (self.reference, self.manifestDigest) = (reference, manifestDigest)
    }
}

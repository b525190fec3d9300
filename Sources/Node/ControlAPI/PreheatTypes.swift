import ChunkCore

/// The state of one image of the preheat list on one node.
package struct PreheatStatus: Codable, Equatable, Sendable {
    package enum State: String, Codable, CaseIterable, Sendable {
        /// No entry for the image selects this node.
        case notSelected
        /// Waiting for its turn, or for the node's labels.
        case pending
        case downloading
        /// Complete, and protected from eviction.
        case ready
        /// The last attempt failed, and will be retried.
        case failed
    }

    /// The image in canonical form: with its registry, and a tag or digest.
    package var reference: String
    package var state: State
    /// The manifest that the reference resolved to; nil until then.
    package var manifestDigest: Digest?
    /// Progress: compressed bytes while layers without an index are downloaded, otherwise raw bytes.
    package var doneBytes: UInt64
    /// 0 while the size is unknown.
    package var totalBytes: UInt64
    /// Why the last attempt failed. A `ready` image has one if its tag could not be checked.
    package var error: String?
    /// Unix time of the next attempt after a failure, in seconds.
    package var retryUnixSeconds: Double?

    package init(
        reference: String, state: State, manifestDigest: Digest? = nil, doneBytes: UInt64 = 0, totalBytes: UInt64 = 0,
        error: String? = nil, retryUnixSeconds: Double? = nil
    ) {
        self.reference = reference
        self.state = state
        self.manifestDigest = manifestDigest
        self.doneBytes = doneBytes
        self.totalBytes = totalBytes
        self.error = error
        self.retryUnixSeconds = retryUnixSeconds
    }
}

/// The preheat list of one node.
package struct PreheatReport: Codable, Equatable, Sendable {
    /// One per reference, in the order of the list.
    package var images: [PreheatStatus]
    /// Why `preheat.file` or `preheat.labelsFile` could not be loaded. Its previous contents still apply.
    package var error: String?

    package init(images: [PreheatStatus] = [], error: String? = nil) {
        self.images = images
        self.error = error
    }
}

import ChunkCore

/// The progress of a long operation, sent about once per second.
package struct ProgressReport: Codable, Equatable, Sendable {
    /// The current step, for display: `resolve`, `pull`, `rateLimit`, `open`, `fetch`, `verify`, `repair`, `indexer`,
    /// `holders`, `retain`.
    package var phase: String
    package var doneChunks: UInt64
    package var totalChunks: UInt64
    package var doneBytes: UInt64
    package var totalBytes: UInt64
    /// The error after which a model's download is being retried; absent otherwise.
    package var retryReason: String?
    /// As in `DownloadStatus`.
    package var source: String?
    package var secondsLeft: Double?

    package init(phase: String, doneChunks: UInt64, totalChunks: UInt64, doneBytes: UInt64, totalBytes: UInt64) {
        self.phase = phase
        self.doneChunks = doneChunks
        self.totalChunks = totalChunks
        self.doneBytes = doneBytes
        self.totalBytes = totalBytes
    }
}

/// `POST /v1/prefetch`: fetches the rest of an image, whether it is mounted or not.
package struct PrefetchRequest: Codable, Equatable, Sendable {
    package var reference: String
    /// Replaces the node's Hub token or endpoint for an `hf://` reference.
    package var hub: HubOverrides?
    /// For an `s3://` reference: the caller's credentials, region and endpoint, by the names of AWS's variables.
    package var s3: [String: String]?

    package init(reference: String, hub: HubOverrides? = nil, s3: [String: String]? = nil) {
        self.reference = reference
        self.hub = hub
        self.s3 = s3
    }
}

/// Last line of `POST /v1/prefetch`.
package struct PrefetchReply: Codable, Equatable, Sendable {
    package var reference: String
    package var manifestDigest: Digest
    package var chunks: UInt64
    /// Chunks that were fetched or copied for this request. The others were already resident.
    package var filledChunks: UInt64
    /// Bytes that came from outside the node, as transferred. Chunks from peers count uncompressed.
    package var fetchedBytes: UInt64
    package var seconds: Double
    /// The commit of a model from the Hub.
    package var commit: String?
    /// For a model: a reference that always gives these files. Nil if the request named only a digest.
    package var pinnedReference: String?
    /// For a model: the include patterns that select no file. Nil if there are none.
    package var unmatchedPatterns: [String]?
    /// The origin's error, if it was unavailable and this is the reference's last known image.
    package var originError: String?

    package init(
        reference: String, manifestDigest: Digest, chunks: UInt64, filledChunks: UInt64, fetchedBytes: UInt64,
        seconds: Double
    ) {
        self.reference = reference
        self.manifestDigest = manifestDigest
        self.chunks = chunks
        self.filledChunks = filledChunks
        self.fetchedBytes = fetchedBytes
        self.seconds = seconds
    }
}

/// `POST /v1/verify`: checks the hashes of the chunks on disk against the chunk indexes.
package struct VerifyRequest: Codable, Equatable, Sendable {
    package var reference: String
    /// Whether to fetch bad chunks again.
    package var repair: Bool

    package init(reference: String, repair: Bool) {
        self.reference = reference
        self.repair = repair
    }
}

/// One chunk on disk whose hash differs from the chunk index.
package struct BadChunk: Codable, Equatable, Sendable {
    package var blob: Digest
    /// Number in the blob's index, from 0.
    package var chunk: UInt64
    package var repaired: Bool

    package init(blob: Digest, chunk: UInt64, repaired: Bool) {
        self.blob = blob
        self.chunk = chunk
        self.repaired = repaired
    }
}

/// Last line of `POST /v1/verify`.
package struct VerifyReply: Codable, Equatable, Sendable {
    /// Limit of bad chunks that are listed one by one. `badChunks` counts all.
    package static let maxListed = 1000

    package var reference: String
    package var manifestDigest: Digest
    package var checkedChunks: UInt64
    /// Chunks that are not fetched yet, so that there is nothing to check.
    package var absentChunks: UInt64
    package var badChunks: UInt64
    package var repairedChunks: UInt64
    /// The first 1,000 bad chunks.
    package var bad: [BadChunk]
    package var seconds: Double

    package init(
        reference: String, manifestDigest: Digest, checkedChunks: UInt64, absentChunks: UInt64, badChunks: UInt64,
        repairedChunks: UInt64, bad: [BadChunk], seconds: Double
    ) {
        self.reference = reference
        self.manifestDigest = manifestDigest
        self.checkedChunks = checkedChunks
        self.absentChunks = absentChunks
        self.badChunks = badChunks
        self.repairedChunks = repairedChunks
        self.bad = Array(bad.prefix(Self.maxListed))
        self.seconds = seconds
    }
}

/// `POST /v1/pins`: pins an image that is on the node, so that it is not removed, or unpins it.
package struct PinRequest: Codable, Equatable, Sendable {
    /// A reference, a manifest digest, or a prefix of a manifest digest.
    package var reference: String
    package var pinned: Bool

    package init(reference: String, pinned: Bool) {
        self.reference = reference
        self.pinned = pinned
    }
}

/// Answer to `POST /v1/pins`.
package struct PinReply: Codable, Equatable, Sendable {
    package var reference: String
    package var manifestDigest: Digest
    package var pinned: Bool

    package init(reference: String, manifestDigest: Digest, pinned: Bool) {
        self.reference = reference
        self.manifestDigest = manifestDigest
        self.pinned = pinned
    }
}

/// `POST /v1/gc`: removes all images that are neither in use nor pinned.
package struct GarbageRequest: Codable, Equatable, Sendable {
    /// Whether to only list the images that would be removed.
    package var dryRun: Bool

    package init(dryRun: Bool) { self.dryRun = dryRun }
}

/// One image that was, or would be, removed.
package struct GarbageItem: Codable, Equatable, Sendable {
    package var manifestDigest: Digest
    package var references: [String]
    package var freedBytes: UInt64

    package init(manifestDigest: Digest, references: [String], freedBytes: UInt64) {
        self.manifestDigest = manifestDigest
        self.references = references
        self.freedBytes = freedBytes
    }
}

/// Answer to `POST /v1/gc`. The least recently used image is first.
package struct GarbageReply: Codable, Equatable, Sendable {
    package var dryRun: Bool
    package var removed: [GarbageItem]
    package var freedBytes: UInt64

    package init(dryRun: Bool, removed: [GarbageItem], freedBytes: UInt64) {
        self.dryRun = dryRun
        self.removed = removed
        self.freedBytes = freedBytes
    }
}

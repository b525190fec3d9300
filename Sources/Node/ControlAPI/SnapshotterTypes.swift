import ChunkCore

/// `POST /v1/snapshotter-counters`: chunksnap's totals since it started. It has no network, so chunkd exports them.
package struct SnapshotterCountersRequest: Codable, Equatable, Sendable {
    /// Failed calls of the snapshots service, by reason.
    package var errors: [String: UInt64]
    /// Layers that containerd did not have to download.
    package var skippedLayers: UInt64
    /// Layers left to containerd because the kind of their image could not be determined.
    package var undecidedLayers: UInt64
    /// Absent unless the snapshot ledger is damaged, or was rebuilt and its damaged file still exists.
    package var ledgerDamage: LedgerDamage?
    /// Failed steps after which chunksnap continued.
    package var toleratedErrors: UInt64?
    /// What running containers stand on: up to 384 chain IDs of top layers, or manifest digests of native images.
    package var running: [String]?
    /// The manifest digests of up to 256 native images that are mounted for containerd.
    package var nativeImages: [String]?
    /// Up to 8 images that containerd has begun to unpack since the last report, although chunkd had pulled them.
    package var unpackedImages: [UnpackedImage]?
}

/// An image with a layer that chunkgate could not mount for containers.
package struct UnpackedImage: Codable, Equatable, Sendable {
    package var reference: String
    package var manifestDigest: Digest
    package var reason: String
}

/// Damage to chunksnap's ledger.
package struct LedgerDamage: Codable, Equatable, Sendable {
    package var reason: String
    /// The path of the damaged file. Absent if the ledger has not been rebuilt yet.
    package var setAside: String?
    /// Whether the rebuild kept every row.
    package var isComplete: Bool
}

/// `POST /v1/tolerated-errors`: the count of a service that has no metrics port.
package struct ToleratedErrorsRequest: Codable, Equatable, Sendable {
    /// `watchdog` or `csi`. Others are ignored.
    package var service: String
    /// Failed steps after which it continued, since it started.
    package var total: UInt64
}

/// Answer to `POST /v1/snapshotter-counters` and `POST /v1/tolerated-errors`.
package struct SnapshotterCountersReply: Codable, Equatable, Sendable {
    package init() {}
}

/// `POST /v1/pulled-images`: an image that containerd has, and the repository that it came from.
package struct PulledImageRequest: Codable, Equatable, Sendable {
    /// `host/name@sha256:…`, with the digest of the manifest for this node's platform.
    package var reference: String
    /// The digests and diff IDs of its layers.
    package var layers: [String]

    package init(reference: String, layers: [String]) {
        self.reference = reference
        self.layers = layers
    }
}

/// Answer to `POST /v1/pulled-images`.
package struct PulledImageReply: Codable, Equatable, Sendable {
    /// Whether one of the layers is incomplete, so that it may be read from this repository.
    package var isSource: Bool

    package init(isSource: Bool) { self.isSource = isSource }
}

/// `POST /v1/start-waits`: containerd has all layers of an image, and its pull is about to return.
package struct StartWaitRequest: Codable, Equatable, Sendable {
    package var manifestDigest: Digest
}

/// Answer to `POST /v1/start-waits`.
package struct StartWaitReply: Codable, Equatable, Sendable {
    /// Whether a container would still wait too long for its data. The agent downloads it while the request is repeated.
    package var mustWait: Bool
    /// Whether no source delivers that data.
    package var hasFailed: Bool

    package init(mustWait: Bool, hasFailed: Bool) { (self.mustWait, self.hasFailed) = (mustWait, hasFailed) }
}

/// `POST /v1/refusals`: an image that containerd lists, or none.
package struct RefusalRequest: Codable, Equatable, Sendable {
    /// The digest of its manifest for this node's platform.
    package var manifest: String?
    /// The diff IDs of its layers, lowest first.
    package var diffIDs: [String]?
}

/// Answer to `POST /v1/refusals`.
package struct RefusalReply: Codable, Equatable, Sendable {
    /// Up to 256 of the node's layers that all their repositories refuse, and that no peer has.
    package var layers: [Digest]
    /// Whether the image has such a layer.
    package var isRefused: Bool

    package init(layers: [Digest], isRefused: Bool) {
        self.layers = Array(layers.prefix(256))
        self.isRefused = isRefused
    }
}

/// `POST /v1/reused-layers`: a snapshot that containerd has found during a pull.
package struct ReusedLayerRequest: Codable, Equatable, Sendable {
    /// Its chain ID.
    package var chain: String
    /// When the pull began, in Unix seconds. The default is now.
    package var beganAt: Double?
    /// The image that the snapshot came with, by digest.
    package var source: String?
    /// The digest of the pull's manifest.
    package var manifest: String?
    /// The repositories from which containerd has pulled that manifest, without ports.
    package var repositories: [String]?
}

/// Answer to `POST /v1/reused-layers`.
package struct ReusedLayerReply: Codable, Equatable, Sendable {
    /// Whether the agent keeps the credentials of pulls through its mirror.
    package var keepsCredentials: Bool
    /// Whether it does, and this pull may have bypassed the mirror during an outage of the agent.
    package var mayHaveMissedPull: Bool
    /// Whether the agent is downloading the layer, because one of the repositories refuses it.
    package var mustWait: Bool?
    /// Whether that has failed.
    package var cannotComplete: Bool?

    package init(keepsCredentials: Bool, mayHaveMissedPull: Bool) {
        self.keepsCredentials = keepsCredentials
        self.mayHaveMissedPull = mayHaveMissedPull
    }
}

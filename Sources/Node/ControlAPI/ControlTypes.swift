import ChunkCore

// The types here and beside are the bodies of the control API: docs/reference/api.md. Names are camelCase and
// end with their unit (`Bytes`, `Seconds`). Digests are `sha256:<hex>`. Each body has `apiVersion` as well (`Versioned`).

// MARK: - Mounts

/// `POST /v1/mounts`: opens an image and mounts it below the gate's directory.
package struct MountRequest: Codable, Equatable, Sendable {
    /// `host/name:tag`, `host/name@sha256:…` or `hf://org/model@revision`, with any file selection.
    package var reference: String
    /// The expected manifest. If it is given, a reference that resolves to another manifest is refused.
    package var pinnedDigest: Digest?
    /// Replaces the node's Hub token or endpoint for an `hf://` reference.
    package var hub: HubOverrides?
    /// For an `s3://` reference: the caller's credentials, region and endpoint, by the names of AWS's variables.
    package var s3: [String: String]?
    /// When the data is downloaded; `background` if it is missing.
    package var download: DownloadMode?

    package init(reference: String, pinnedDigest: Digest? = nil, hub: HubOverrides? = nil, s3: [String: String]? = nil)
    {
        self.reference = reference
        self.pinnedDigest = pinnedDigest
        self.hub = hub
        self.s3 = s3
    }
}

/// Answer to `POST /v1/mounts`.
package struct MountReply: Codable, Equatable, Sendable {
    /// The reference as the request gave it.
    package var reference: String
    /// The manifest that the reference resolved to. It is the image's identity on this node.
    package var manifestDigest: Digest
    /// The gate's EROFS mount, shared by all users of the image. `chunkctl mount` bind-mounts it.
    package var mountPath: String
    /// Size of the EROFS metadata image, fetched whole before the mount.
    package var bootstrapBytes: UInt64
    /// Raw size of all data blobs.
    package var rawBytes: UInt64
    /// Number of EROFS data devices.
    package var blobs: Int
    package var chunks: UInt64
    /// Number of chunks that are already resident and need no fetch.
    package var residentChunks: UInt64
    /// Whether the gate had mounted the image before this request.
    package var alreadyMounted: Bool
    /// Wall time of the request in the agent.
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
        reference: String, manifestDigest: Digest, mountPath: String, bootstrapBytes: UInt64, rawBytes: UInt64,
        blobs: Int, chunks: UInt64, residentChunks: UInt64, alreadyMounted: Bool, seconds: Double
    ) {
        self.reference = reference
        self.manifestDigest = manifestDigest
        self.mountPath = mountPath
        self.bootstrapBytes = bootstrapBytes
        self.rawBytes = rawBytes
        self.blobs = blobs
        self.chunks = chunks
        self.residentChunks = residentChunks
        self.alreadyMounted = alreadyMounted
        self.seconds = seconds
    }
}

/// `POST /v1/umounts`: the caller has unmounted its bind mount and no longer needs the image.
package struct UmountRequest: Codable, Equatable, Sendable {
    package var manifestDigest: Digest
    /// If true, nothing is unmounted and `released` is false.
    package var dryRun: Bool?

    package init(manifestDigest: Digest, dryRun: Bool? = nil) {
        self.manifestDigest = manifestDigest
        self.dryRun = dryRun
    }
}

/// Answer to `POST /v1/umounts`.
package struct UmountReply: Codable, Equatable, Sendable {
    package var manifestDigest: Digest
    /// False when other directories or containers still use the gate's mount.
    package var released: Bool

    package init(manifestDigest: Digest, released: Bool) {
        self.manifestDigest = manifestDigest
        self.released = released
    }
}

// MARK: - Images

/// One data blob of an image in the gate's cache.
package struct BlobSummary: Codable, Equatable, Sendable {
    package var digest: Digest
    package var rawBytes: UInt64
    package var residentBytes: UInt64
    package var chunks: UInt64
    package var residentChunks: UInt64
    /// Whether the blob is complete, synced and unmarked, so that no chunkd process is on its read path.
    package var fullyCached: Bool

    package init(
        digest: Digest, rawBytes: UInt64, residentBytes: UInt64, chunks: UInt64, residentChunks: UInt64,
        fullyCached: Bool
    ) {
        self.digest = digest
        self.rawBytes = rawBytes
        self.residentBytes = residentBytes
        self.chunks = chunks
        self.residentChunks = residentChunks
        self.fullyCached = fullyCached
    }

    enum CodingKeys: String, CodingKey {
        case digest, rawBytes, residentBytes, chunks, residentChunks
        case fullyCached = "graduated"
    }
}

/// One image of this node.
package struct ImageSummary: Codable, Equatable, Sendable {
    package var manifestDigest: Digest
    /// The references by which the image was requested, sorted.
    package var references: [String]
    package var mounted: Bool
    /// Whether readers may have read zeros, because the fanotify group was lost. Such an image must be remounted:
    /// docs/operate/troubleshooting.md, "Tainted mounts".
    package var tainted: Bool
    /// Whether the image is never evicted.
    package var pinned: Bool
    /// Whether fetches for the image have stopped, because its registry sent corrupt data.
    package var quarantined: Bool
    /// The directory where the gate mounts the image.
    package var mountPath: String
    package var bootstrapBytes: UInt64
    /// In the order of the manifest.
    package var blobs: [BlobSummary]
    /// Unix time of the last mount or read, in seconds; nil when unknown.
    package var lastUsedUnixSeconds: Double?
    /// True if this node has the image only as a holder; nil otherwise.
    package var retained: Bool?
    /// On a holder, further references by which other nodes have used the image. A tag may have moved since.
    package var offeredReferences: [String]?
    /// True if its pull is still downloading the upper layers, or has ended without them; nil otherwise.
    package var lowerLayersOnly: Bool?
    /// True if it is mounted with `download: on-demand`, and so is not hydrated; nil otherwise.
    package var onDemand: Bool?
    /// The size of all its layers in the registry, where they may be compressed; nil if its manifest is not stored.
    package var registryBytes: UInt64?

    package init(
        manifestDigest: Digest, references: [String], mounted: Bool, tainted: Bool, pinned: Bool, quarantined: Bool,
        mountPath: String, bootstrapBytes: UInt64, blobs: [BlobSummary], lastUsedUnixSeconds: Double? = nil
    ) {
        self.manifestDigest = manifestDigest
        self.references = references
        self.mounted = mounted
        self.tainted = tainted
        self.pinned = pinned
        self.quarantined = quarantined
        self.mountPath = mountPath
        self.bootstrapBytes = bootstrapBytes
        self.blobs = blobs
        self.lastUsedUnixSeconds = lastUsedUnixSeconds
    }

    /// Raw bytes of all blobs.
    package var rawBytes: UInt64 { blobs.reduce(0) { $0 &+ $1.rawBytes } }
    /// Resident bytes of all blobs.
    package var residentBytes: UInt64 { blobs.reduce(0) { $0 &+ $1.residentBytes } }
    package var chunks: UInt64 { blobs.reduce(0) { $0 &+ $1.chunks } }
    package var residentChunks: UInt64 { blobs.reduce(0) { $0 &+ $1.residentChunks } }
}

/// Answer to `GET /v1/images`, sorted by manifest digest.
package struct ImagesReply: Codable, Equatable, Sendable {
    package var images: [ImageSummary]
    /// Nil if the preheat list is empty.
    package var preheat: PreheatReport?
    /// Nil if none is running.
    package var downloads: [DownloadStatus]?

    package init(images: [ImageSummary], preheat: PreheatReport? = nil) {
        (self.images, self.preheat) = (images, preheat)
    }
}

// MARK: - Doctor and version

/// One check of `chunkctl doctor`.
package struct DoctorCheck: Codable, Equatable, Sendable {
    /// The result of a check; `fail` makes `chunkctl doctor` exit 1.
    package enum Status: String, Codable, Sendable { case ok, warn, fail }

    /// A short and stable name: `kernel`, `registry docker.io`.
    package var name: String
    package var status: Status
    /// The state that was found.
    package var found: String
    /// Advice for the user; empty when `ok`.
    package var advice: String

    package init(name: String, status: Status, found: String, advice: String = "") {
        self.name = name
        self.status = status
        self.found = found
        self.advice = advice
    }
}

/// Answer to `GET /v1/doctor`: the checks that only chunkd can make (gate, registries, catalogue).
package struct DoctorReply: Codable, Equatable, Sendable {
    package var checks: [DoctorCheck]

    package init(checks: [DoctorCheck]) { self.checks = checks }
}

/// Answer to `GET /v1/version`.
package struct VersionReply: Codable, Equatable, Sendable {
    /// chunkd's own version, `MAJOR.MINOR.PATCH`.
    package var version: String
    /// The commit that chunkd was built from; nil if unknown.
    package var commit: String?
    /// Version of the protocol between chunkd and chunkgate.
    package var gateProtocol: Int
    package var gateConnected: Bool

    package init(version: String, commit: String? = nil, gateProtocol: Int, gateConnected: Bool) {
        self.version = version
        self.commit = commit
        self.gateProtocol = gateProtocol
        self.gateConnected = gateConnected
    }
}

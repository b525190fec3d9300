package import ChunkCore

/// A blob as one chunk index describes it; see `ResidencyMap.Key`.
package typealias BlobKey = ResidencyMap.Key

/// One blob of an image.
package struct CatalogueBlob: Equatable, Sendable {
    package var key: BlobKey
    /// Bytes of the raw blob.
    package var rawSize: UInt64
    package var chunkCount: Int

    package init(key: BlobKey, rawSize: UInt64, chunkCount: Int) {
        self.key = key
        self.rawSize = rawSize
        self.chunkCount = chunkCount
    }
}

/// A repository that names an image.
package struct CatalogueOrigin: Equatable, Sendable {
    /// `HOST[:PORT]/REPOSITORY`.
    package var repository: String
    /// Unix time in seconds when its registry last gave the image's manifest; 0 when it never did.
    package var provenAt: Double

    package init(_ repository: String, provenAt: Double) {
        self.repository = repository
        self.provenAt = provenAt
    }
}

/// One image this node has, or has begun to fetch.
package struct CatalogueImage: Equatable, Sendable {
    package var manifest: Digest
    /// The repositories with its chunks, the best first: at most `Catalogue.maxOrigins`.
    package var origins: [CatalogueOrigin]
    /// The references by which it was requested, sorted.
    package var references: [String]
    /// Unix time in seconds of the last mount or read.
    package var lastUsed: Double
    /// Whether the image is never evicted.
    package var isPinned: Bool
    package var bootstrapSize: UInt64
    /// The blobs in the order of the manifest.
    package var blobs: [CatalogueBlob]

    package init(
        manifest: Digest, origins: [CatalogueOrigin], references: [String], lastUsed: Double, isPinned: Bool = false,
        bootstrapSize: UInt64, blobs: [CatalogueBlob]
    ) {
        self.manifest = manifest
        self.origins = origins
        self.references = references
        self.lastUsed = lastUsed
        self.isPinned = isPinned
        self.bootstrapSize = bootstrapSize
        self.blobs = blobs
    }

    /// The repository that is asked first; empty when none is known.
    package var repository: String { origins.first?.repository ?? "" }
}

/// Another location of a chunk's content. Only the gate's map says whether it is resident there.
package struct ChunkLocation: Hashable, Sendable {
    package var blob: BlobKey
    package var chunk: Int
}

import ChunkCore

/// The result of `chunkctl image inspect`. Sizes are in bytes.
package struct ImageInspection: Equatable, Sendable, Codable {
    package struct Layer: Equatable, Sendable, Codable {
        package let mediaType: String
        package let digest: Digest
        package let size: UInt64
        /// SHA-256 of an OCI layer's uncompressed archive, or the layer ID of a model's file. Nil for a native layer.
        package var archiveDigest: Digest?
        /// Bytes of the layer's part of the lazy index. Nil without such a part.
        package var indexSize: UInt64?
    }

    /// The index that lets nodes mount an OCI image before its layers have come.
    package struct LazyIndex: Equatable, Sendable, Codable {
        package let artifactDigest: Digest
        /// Creation time, as stated by its creator.
        package let created: String?
        /// The indexers that have signed it.
        package let signedBy: [String]
        /// Whether this machine's CA file trusts all of them. Nil without such a file.
        package let isTrusted: Bool?
        package let size: UInt64
        /// Stored bytes of the layers that can be read before they are downloaded.
        package let lazySize: UInt64

        package init(
            artifactDigest: Digest, created: String?, signedBy: [String], isTrusted: Bool?, size: UInt64,
            lazySize: UInt64
        ) {
            self.artifactDigest = artifactDigest
            self.created = created
            self.signedBy = signedBy
            self.isTrusted = isTrusted
            self.size = size
            self.lazySize = lazySize
        }
    }

    /// Settings in the config; nil for those that it does not have.
    package struct Config: Equatable, Sendable, Codable {
        package let digest: Digest
        package let platform: String?
        package let created: String?
        package let user: String?
        package let workingDirectory: String?
        package let entrypoint: [String]?
        package let command: [String]?
        package let environment: [String]?
        package let labels: [String: String]?
    }

    /// One EROFS device.
    package struct Blob: Equatable, Sendable, Codable {
        package let digest: Digest
        /// `raw` or `zstd`.
        package let compression: String
        package let rawSize: UInt64
        package let storedSize: UInt64
        package let chunks: Int
        package let distinctChunks: Int
        package let smallestChunk: Int
        package let meanChunk: Int
        package let largestChunk: Int
        /// Chunks by size: entry i counts those of more than `bound[i-1]` and at most `bound[i]` bytes.
        package let histogram: [SizeClass]
    }

    package struct SizeClass: Equatable, Sendable, Codable {
        /// Largest size in this class.
        package let upTo: Int
        package let chunks: Int
    }

    /// Contents of the bootstrap.
    package struct Tree: Equatable, Sendable, Codable {
        package let files: Int
        package let directories: Int
        package let symlinks: Int
        package let specialFiles: Int
        /// Bytes of regular files, holes included.
        package let fileBytes: UInt64
        package let uuid: String
    }

    /// The files of a Hub model or an artifact.
    package struct Model: Equatable, Sendable, Codable {
        package struct File: Equatable, Sendable, Codable {
            package let path: String
            package let digest: Digest
            package let bytes: UInt64
        }

        /// `hub`, `modelPack`, `oras`, `dockerModel` or `ollama`.
        package let format: String
        /// The commit of a Hub model.
        package let commit: String?
        /// The artifact's digest in its registry, if only some of its files are selected.
        package let publishedDigest: Digest?
        /// Files inside tar layers are not listed.
        package let files: [File]
    }

    package let reference: String
    package let manifestDigest: Digest
    /// Version of docs/internals/formats/image.md; nil when the manifest names none.
    package let version: String?
    /// Whether this is an OCI image or a model. Its layers are then tar archives or files, and `tree` is missing.
    package var isOCI = false
    package let config: Config
    package var layers: [Layer]
    package let blobs: [Blob]
    package let tree: Tree?
    /// Nil when there is none, and for native images.
    package var lazyIndex: LazyIndex?
    /// Nil for container images and native images.
    package var model: Model?

    /// Bytes of all raw blobs.
    package var rawSize: UInt64 { blobs.reduce(0) { $0 + $1.rawSize } }
    /// Bytes of all layers as stored.
    package var storedSize: UInt64 { layers.reduce(0) { $0 + $1.size } }

    enum CodingKeys: String, CodingKey {
        case reference, manifestDigest, version
        case isOCI = "isOrdinary"
        case config, layers, blobs, tree, lazyIndex, model
    }
}

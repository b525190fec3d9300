import ChunkCore
import ImageFormat
import OCISpec

/// The result of a build. Figures cover all images together; a tree that several images share counts once.
package struct BuildResult: Equatable, Sendable, Codable {
    /// The image for one platform.
    package struct Image: Equatable, Sendable, Codable {
        package let platform: String?
        package let manifestDigest: Digest
    }

    /// The destination as given.
    package let destination: String
    /// Digest of the manifest, or of the index if there is one.
    package let manifestDigest: Digest
    package let images: [Image]
    /// Bytes of the tree's files, holes included.
    package let fileBytes: UInt64
    package let files: Int
    /// Bytes of the bootstrap.
    package let bootstrapSize: UInt64
    /// Bytes of all raw blobs.
    package let rawSize: UInt64
    /// Bytes of all blobs as stored.
    package let storedSize: UInt64
    /// Bytes that the destination did not have yet: of blobs, indexes, bootstraps and configs.
    package let sentSize: UInt64
    package let chunks: Int
    /// Chunks that are not equal to an earlier one of the same tree.
    package let distinctChunks: Int

    init(destination: ImageDestination, digest: Digest, _ trees: [StoredTree]) {
        func sum<Number: AdditiveArithmetic>(_ figure: (PackedTree) -> Number) -> Number {
            trees.reduce(.zero) { $0 + figure($1.tree) }
        }
        self.destination = destination.description
        manifestDigest = digest
        images = trees.flatMap(\.images).map {
            Image(platform: $0.platform?.description, manifestDigest: $0.digest)
        }
        fileBytes = sum(\.summary.fileBytes)
        files = sum(\.summary.inodes)
        bootstrapSize = sum { UInt64($0.bootstrap.count) }
        rawSize = sum { $0.blobs.reduce(0) { $0 + $1.description.rawSize } }
        storedSize = sum { $0.blobs.reduce(0) { $0 + $1.description.descriptor.size } }
        sentSize = trees.reduce(0) { $0 + $1.sent }
        chunks = sum { $0.blobs.reduce(0) { $0 + $1.index.count } }
        distinctChunks = sum { tree in
            Set(tree.blobs.flatMap { blob in (0..<blob.index.count).map { blob.index[$0].digest } }).count
        }
    }
}

/// A tree at the destination, and the images that contain it, one per platform.
struct StoredTree: Sendable {
    let tree: PackedTree
    /// Descriptors of the images, with their platforms.
    let images: [Descriptor]
    /// Bytes that the destination did not have yet.
    let sent: UInt64
}

import ChunkCore
import Integrity
import Zstandard

/// A hash of everything that a layer's index reveals. A node that has the layer, in full or lazily, can compute it; the
/// digests in a manifest and a config do not lead to it.
package struct LayerSecret: Codable, Sendable {
    private let digest: Digest

    /// Blocks while it decompresses.
    /// - Parameters:
    ///   - headers: the layer's headers, compressed with zstd. chunkgate and the indexer may compress them differently.
    ///   - chunks: its chunk index; nil for a layer without file data.
    package init(headers: [UInt8], chunks: [UInt8]?) throws {
        var hasher: SHA256 = SHA256()
        (Array("chunkd layer secret 1\0".utf8) + SHA256.hash(chunks ?? []).rawBytes).withUnsafeBytes {
            hasher.update($0)
        }
        var decompressor: StreamDecompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
        try headers.withUnsafeBytes { raw in try decompressor.feed(raw) { hasher.update($0) } }
        digest = hasher.finalize()
    }

    /// The secret of a model's file, from its chunk index.
    init(ofFileIndex index: [UInt8]) { digest = SHA256.hash(Array("chunkd file secret 1\0".utf8) + index) }

    /// The proof for one image, which is worthless for any other.
    package func proof(for image: Digest) -> Digest {
        SHA256.hash(Array("chunkd layer proof 1\0".utf8) + digest.rawBytes + image.rawBytes)
    }
}

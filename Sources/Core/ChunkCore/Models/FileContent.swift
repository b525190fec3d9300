/// The bytes of a model's file, by their published digest and size (docs/internals/formats/models.md).
package struct FileContent: Hashable, Sendable {
    /// Bytes of each chunk but the last. It is a multiple of SHA-256's block size, and part of the stored format.
    package static let chunkSize: Int = 1 << 20

    package let digest: Digest
    package let size: UInt64

    package init(digest: Digest, size: UInt64) { (self.digest, self.size) = (digest, size) }

    package var chunkCount: Int { size == 0 ? 0 : Int((size - 1) / UInt64(Self.chunkSize)) + 1 }

    /// The bytes whose SHA-256 names the file's layer. They are shorter than a tar header, so no archive has that name.
    package var record: [UInt8] {
        var out: ByteWriter = ByteWriter()
        out.raw("chunkd file 1\0".utf8)
        out.digest(digest)
        out.integer(size)
        return out.bytes
    }
}

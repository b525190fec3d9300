import LinuxSystem
import OCISpec

extension BlobCache {
    /// Stores a blob of one piece, unless it is here or does not fit. The caller must have verified it. It blocks.
    package func store(_ bytes: [UInt8], as blob: Descriptor, from origin: String) throws(SystemError) {
        guard stored(blob) == nil, let draft = try begin(blob) else { return }
        try draft.file.writeAll(bytes, at: 0)
        try commit(draft, as: blob, checksums: [PieceChecksum(bytes)], from: origin)
    }
}

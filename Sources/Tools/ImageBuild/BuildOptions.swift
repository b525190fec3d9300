import ChunkCore
import Glibc
import OCISpec

/// Options of an image build.
package struct BuildOptions: Sendable {
    /// The form in which blobs are stored.
    package enum BlobFormat: Equatable, Sendable {
        case raw
        /// Seekable zstd, one frame per chunk; `level` as in zstd(1), 1...19.
        case zstd(level: Int)

        var compression: ChunkdImage.Compression { self == .raw ? .raw : .zstd }
    }

    /// GHCR has the lowest known limits: 10 GB for a blob, and 10 minutes for its upload. 4 GiB need 7 MB/s.
    package static let defaultMaxBlobSize: UInt64 = 4 << 30
    /// A blob must hold a part of a file and the chunks at its two ends, of 1 MiB each.
    package static let minMaxBlobSize: UInt64 = 4 << 20

    package var format: BlobFormat = .zstd(level: 3)
    package var chunking: ContentChunker.Parameters = .standard
    /// The platforms to take from a source with several platforms; empty means all Linux platforms. One platform gives
    /// an image; several, or an empty list, give an index. For a directory, these are the platforms that the image is
    /// for; empty means this machine's platform.
    package var platforms: [Platform] = []
    /// Container settings that replace the source's.
    package var config = ConfigChanges()
    /// Tag of an earlier image at the destination. Its blobs are reused for the data that they contain.
    package var reusedTag: String?
    /// Limit of a directory's blobs in bytes, as they are stored. Nil means `defaultMaxBlobSize`, or more for a tree
    /// that would need too many blobs.
    package var maxBlobSize: UInt64?
    /// Directory for temporary files; nil means TMPDIR, or /var/tmp. The files need as much room as
    /// the image, and the layers of an image from a registry.
    package var temporaryDirectory: String?
    /// Number of threads that hash and compress.
    package var workers = sysconf(Int32(_SC_NPROCESSORS_ONLN))

    package init() {}
}

/// Progress of a build.
package struct BuildProgress: Equatable, Sendable {
    package enum Phase: String, Sendable, CaseIterable {
        /// Fetching the source's layers. Those that are there are packed meanwhile.
        case fetch
        /// Looking for a directory's data in an earlier image.
        case compare
        /// Reading, hashing and compressing the data.
        case pack
        /// Writing to the destination.
        case store
    }

    package let phase: Phase
    package let bytesDone: UInt64
    /// 0 while it is not known.
    package let bytesTotal: UInt64
    /// Platform of the current image, when several are built one after the other.
    package var platform: Platform?

    package init(_ phase: Phase, _ bytesDone: UInt64, of bytesTotal: UInt64) {
        self.phase = phase
        self.bytesDone = bytesDone
        self.bytesTotal = bytesTotal
    }
}

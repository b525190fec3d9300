import ChunkCore
import Glibc
import LinuxSystem

/// The directory in which containerd names its blobs by their digests. It is only read.
struct ContainerdStore: Sendable {
    /// With `discard_unpacked_layers`, containerd has a layer only until its image is unpacked. One that is still there
    /// so long after the mirror's last download is taken to stay.
    static let settlingTime: Duration = .seconds(900)

    let directory: String

    func path(_ digest: Digest) -> String { "\(directory)/\(digest.hex)" }

    /// It blocks. It needs no descriptor, so a lack of those is not taken for a missing blob.
    func isReadable(_ digest: Digest) -> Bool { access(path(digest), R_OK) == 0 }

    /// Nil unless this process can read the blob. It blocks.
    func size(of digest: Digest) -> UInt64? {
        guard isReadable(digest) else { return nil }
        return tolerating("cannot read a blob that containerd kept", mayBeMissing: true) {
            try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW).size()
        }
    }
}

import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// A list of images from chunkd. It is on the disk, since it also applies while chunkd is away. Thread-safe.
final class ImageList: Sendable {
    private let path: String
    /// Nil unless chunkd has sent a list.
    private let images: Mutex<Set<Digest>?>

    init(path: String) {
        self.path = path
        let stored: Set<Digest>? = tolerating("cannot read a list of images", mayBeMissing: true) { [path] in
            try StoreFiles.digests(in: File(path: path, flags: O_RDONLY | O_NOFOLLOW))
        }
        images = Mutex(stored)
    }

    /// Nil without a list.
    func contains(_ image: Digest) -> Bool? { images.withLock { $0?.contains(image) } }

    /// A file that cannot be replaced is deleted: an outdated list would let the next process remove a pinned image.
    func replace(with new: Set<Digest>) {
        guard images.withLock({ exchange(&$0, with: new) }) != new || !Directory.exists(path) else { return }
        do throws(SystemError) { try Directory.replaceFile(path, StoreFiles.list(of: new)) } catch {
            ToleratedErrors.note("an outdated list of images is deleted", error)
            unlink(path)
        }
    }
}

import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The images that chunkd keeps when containerd removes them, such as pinned ones. The list is on the disk, since
/// chunkd may be away then. Thread-safe.
final class KeptImages: Sendable {
    private let path: String
    /// Nil unless chunkd has sent a list. It then decides on each image itself.
    private let images: Mutex<Set<Digest>?>

    init(_ directory: StoreDirectory) {
        path = directory.root + "/kept"
        let stored: Set<Digest>? = tolerating("cannot read the list of kept images", mayBeMissing: true) { [path] in
            try StoreFiles.digests(in: File(path: path, flags: O_RDONLY | O_NOFOLLOW))
        }
        images = Mutex(stored)
    }

    func mayRemove(_ image: Digest) -> Bool { images.withLock { $0?.contains(image) == false } }

    func replace(with new: Set<Digest>) {
        guard images.withLock({ exchange(&$0, with: new) }) != new else { return }
        // An outdated list would let the next process remove a pinned image.
        do throws(SystemError) { try Directory.replaceFile(path, new.flatMap { Array("\($0.hex)\n".utf8) }) } catch {
            ToleratedErrors.note("cannot save the list of kept images", error)
            unlink(path)
        }
    }
}

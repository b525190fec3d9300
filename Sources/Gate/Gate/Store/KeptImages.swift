import ChunkModel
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
        images = Mutex(try? StoreFiles.digests(in: try? File(path: path, flags: O_RDONLY | O_NOFOLLOW)))
    }

    func mayRemove(_ image: Digest) -> Bool { images.withLock { $0?.contains(image) == false } }

    func replace(with new: Set<Digest>) {
        guard images.withLock({ exchange(&$0, with: new) }) != new else { return }
        // An outdated list would let the next process remove a pinned image.
        if (try? Directory.replaceFile(path, new.flatMap { Array("\($0.hex)\n".utf8) })) == nil { unlink(path) }
    }
}

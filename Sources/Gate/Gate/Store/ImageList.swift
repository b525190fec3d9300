import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// A list of images from chunkd. It is on the disk, since it also applies while chunkd is away. Thread-safe.
final class ImageList: Sendable {
    private let path: String
    /// Nil unless chunkd has sent a list.
    private let images: Mutex<Set<Digest>?>
    private let isSaved = Mutex(true)
    private let wasMissing: Bool

    init(path: String) {
        self.path = path
        let stored: Set<Digest>? = tolerating("cannot read a list of images", mayBeMissing: true) { [path] in
            try StoreFiles.digests(in: File(path: path, flags: O_RDONLY | O_NOFOLLOW))
        }
        var status = stat()
        wasMissing = lstat(path, &status) != 0 && errno == ENOENT
        images = Mutex(stored)
    }

    /// Nil without a list.
    func contains(_ image: Digest) -> Bool? { images.withLock { $0?.contains(image) } }

    /// A missing file lists nothing. One that cannot be read may list any image, until it is replaced.
    func mayContain(_ image: Digest) -> Bool { contains(image) ?? !wasMissing }

    /// The new list applies even if this throws. The file then keeps the previous one, and the next call tries again.
    func replace(with new: Set<Digest>) throws(StoreError) {
        guard images.withLock({ exchange(&$0, with: new) }) != new || !isSaved.withLock({ $0 }) else { return }
        isSaved.withLock { $0 = false }
        do throws(SystemError) { try Directory.replaceFile(path, new.flatMap { Array("\($0.hex)\n".utf8) }) } catch {
            throw StoreError(error, "cannot save a list of images")
        }
        isSaved.withLock { $0 = true }
    }

    /// For a list that is more dangerous outdated than missing.
    func replaceOrDelete(with new: Set<Digest>) {
        do throws(StoreError) { try replace(with: new) } catch {
            ToleratedErrors.note("an outdated list of images is deleted", error)
            unlink(path)
        }
    }
}

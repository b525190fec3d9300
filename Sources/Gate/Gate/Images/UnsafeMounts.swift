import ChunkCore
import LinuxSystem
import Synchronization

/// The images that an earlier gate mounted as file-backed EROFS on a kernel that fails the test. They stay, since containers
/// may use them. This process adds none.
final class UnsafeMounts: Sendable {
    private let store: Store
    private let candidates: Mutex<Set<Digest>>

    init(store: Store, kernel: KernelVerdict) {
        self.store = store
        candidates = Mutex(
            kernel.hasUnsafeFileMounts ? Set(tolerating("cannot list the images") { try store.live.all() } ?? []) : [])
    }

    /// Forgets images that are gone or mounted in a safe way; returns how many are left.
    func count() -> Int {
        let known: Set<Digest> = candidates.withLock { $0 }
        guard !known.isEmpty, let table = tolerating("cannot read the mount table", { try MountTable(store.directory) })
        else { return known.count }
        let safe: Set<Digest> = known.filter { image in
            table[image].contains { $0.isOnLoopDevice || $0.type == MountEntry.treeType } || !store.live.isAlive(image)
        }
        return candidates.withLock { images in
            images.subtract(safe)
            return images.count
        }
    }
}

import ChunkCore
import Glibc
import LinuxSystem

/// The backing files of an image, seen through an overlay that is mounted nowhere.
///
/// A loop device ignores the mark of its file, but not the mark of a file below an overlay (docs/internals/kernel.md,
/// law 29). Reads of a loop device on these files can therefore be blocked when damage is found.
struct GuardedFiles {
    private let overlay: File
    /// In device order. They can be opened as long as this value lives.
    let paths: [String]

    /// Throws unless a read of each file raises an event. The blobs must be marked.
    init(_ blobs: [OpenBlob], in directory: StoreDirectory) throws(SystemError) {
        // An overlay without an upper directory needs two lower ones. The second is never read.
        let overlay: File = try Mount.detachedOverlay(of: [directory.root + "/blobs", directory.root + "/layers"])
        self.overlay = overlay
        paths = blobs.map { "/proc/self/fd/\(overlay.descriptor)/\(StoreDirectory.name($0.blob.key))/data" }
        for (open, path) in zip(blobs, paths) {
            let file: File = try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
            guard open.proof.count(during: { _ = try? file.bytes(at: 0, count: 1) }) > 0 else {
                throw SystemError(EOPNOTSUPP, "read", "blob \(open.blob.key.blob) raises no event through an overlay")
            }
        }
    }
}

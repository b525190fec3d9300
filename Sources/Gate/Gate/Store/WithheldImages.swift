import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The images that containerd gets only after chunkd has checked the pull: docs/internals/access.md, "Withheld images".
/// Each has a marker in its directory. Thread-safe, but `replace` and `markIfNeeded` need `ImageAdmin.turn`.
final class WithheldImages: Sendable {
    private struct State {
        /// The last list, which may name images that have no marker or no directory yet. Nil stands for all.
        var listed: Set<Digest>?
        /// Whether the disk is known to agree with `listed`.
        var isSaved: Bool = false
        /// Whether chunkd may have named an image to an earlier process, and may still bring it.
        var expectsUnlisted: Bool = false
    }

    /// The content of `gate/withheld` once chunkd has named a withheld image.
    private static let notice: [UInt8] = Array("see images/*/withheld\n".utf8)

    private let directory: StoreDirectory
    private let noticePath: String
    private let state: Mutex<State>

    init(_ directory: StoreDirectory) {
        let path: String = directory.root + "/withheld"
        (self.directory, noticePath) = (directory, path)
        let found: State? = tolerating("cannot read the list of withheld images") { () throws -> State in
            guard Self.mayExist(path) else { return State(listed: []) }
            let file = try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
            guard try file.contents(limit: Limits.maxManifestSize) == Self.notice else {
                return State(listed: try GateMigrations.withheldImages(listedIn: file))
            }
            return State(listed: [], expectsUnlisted: true)
        }
        state = Mutex(found ?? State(listed: nil))
    }

    private static func mayExist(_ path: String) -> Bool {
        var status = stat()
        return lstat(path, &status) == 0 || errno != ENOENT
    }

    private static func marker(in image: String) -> String { image + "/withheld" }

    func contains(_ image: Digest) -> Bool {
        state.withLock { $0.listed?.contains(image) ?? true } || Self.mayExist(Self.marker(in: directory.image(image)))
    }

    /// Puts the marker into the staged directory of a new image, so that both appear in one step.
    func markIfNeeded(_ image: Digest, staged: String) throws(SystemError) {
        guard contains(image) || state.withLock({ $0.expectsUnlisted }) else { return }
        try StoreFiles.writeNew(Self.marker(in: staged), [])
        try Self.sync(staged)
    }

    /// The new images are withheld even if this throws, but only until the process ends.
    func replace(with new: Set<Digest>) throws(StoreError) {
        if state.withLock({ $0.isSaved && $0.listed == new }) { return }
        state.withLock { $0 = State(listed: new) }
        let stored: [Digest] = try directory.imageDigests()
        try attempt("mark the withheld images") { () throws(SystemError) in
            for image in stored {
                let marker: String = Self.marker(in: directory.image(image))
                if !new.contains(image) {
                    if Self.mayExist(marker), unlink(marker) != 0 { throw SystemError(errno, "unlink", marker) }
                } else if !Directory.exists(marker) {
                    try StoreFiles.writeNew(marker, [])
                    try Self.sync(directory.image(image))
                }
            }
            // Last, since it ends the migration of a list.
            if !new.isEmpty || Self.mayExist(noticePath) {
                try Directory.replaceFile(noticePath, Self.notice)
                try Self.sync(directory.root)
            }
        }
        state.withLock { $0.isSaved = true }
    }

    private static func sync(_ directory: String) throws(SystemError) {
        try File(path: directory, flags: O_RDONLY | O_DIRECTORY).sync()
    }
}

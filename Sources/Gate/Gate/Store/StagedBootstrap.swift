import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// A bootstrap that is on the disk and has no image yet. Unless an image takes it, its file goes with this object, or
/// at the next start.
final class StagedBootstrap: Sendable {
    /// Stands for a bootstrap that is made at the first mount. Earlier releases take it for damage, and replace it too.
    static let deferred: [UInt8] = [0]

    let digest: Digest
    private let directory: String

    private var path: String { directory + "/bootstrap.erofs" }

    /// - Parameter write: writes the bootstrap with this digest to a path.
    init(_ digest: Digest, in store: StoreDirectory, _ write: (String) throws(StoreError) -> Void) throws(StoreError) {
        self.digest = digest
        directory = try attempt("write a bootstrap") { () throws(SystemError) in
            try Directory.createTemporary(StoreFiles.newPrefix + "bootstrap", in: store.root + "/images")
        }
        try write(path)
        try attempt("write a bootstrap") { () throws(SystemError) in
            try File(path: path, flags: O_RDONLY | O_NOFOLLOW).writeBack()
        }
    }

    convenience init(_ bytes: [UInt8], isDeferred: Bool = false, in store: StoreDirectory) throws(StoreError) {
        try self.init(SHA256.hash(bytes), in: store) { path throws(StoreError) in
            try attempt("write a bootstrap") { () throws(SystemError) in
                try StoreFiles.writeNew(path, isDeferred ? Self.deferred : bytes)
            }
        }
    }

    deinit { try? Directory.removeFlat(directory) }

    /// The file that has `digest`, unless it is deferred. It is only named, since an open one counts as a use of its image.
    func input() throws(SystemError) -> FileDigests.Input { try FileDigests.Input(File(naming: path)) }

    func move(to target: String) throws(StoreError) {
        try attempt("add a bootstrap") { () throws(SystemError) in try Directory.rename(path, to: target) }
        rmdir(directory)
    }
}

import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem

/// The file from which an image is mounted for containers: docs/internals/formats/store.md. It is derived from the
/// verified bootstrap and compared before each mount, so it needs neither a digest nor a sync.
struct SpreadFile: Sendable {
    let image: StoredImage
    /// Nil for an engine without EROFS. The file is then empty, and only its name is used.
    let form: SpreadImage.Form?
    let records: ImageRecords

    /// Whether a path ends in such a file. The kernel appends a word to the path of a deleted one.
    static func isNamed(by path: String) -> Bool {
        path.split(separator: "/").last?.hasPrefix(SpreadImage.fileName) == true
    }

    /// Writes the file, unless it is right.
    func write(known: FileDigests) throws(StoreError) {
        var bytes: [UInt8] = []
        if let form {
            let name: [UInt8] = Array("chunkd \(form == .metabox ? "metabox" : "nested") 1\0".utf8)
            let uuid: [UInt8] = Bootstraps.uuid(SHA256.hash(name + image.digests.bootstrap.rawBytes))
            try records.withBootstrap(of: image, known: known) { bootstrap throws(StoreError) in
                do throws(ErofsError) { bytes = try SpreadImage.write(bootstrap, form: form, uuid: uuid) } catch {
                    throw StoreError(.limit, "no inode numbers for containers: \(error)", errno: EOPNOTSUPP)
                }
            }
        }
        let path: String = image.spreadPath
        guard (try? StoreFiles.read(path, limit: bytes.count)) != bytes else { return }
        // A file system that still lives keeps the old file.
        unlink(path)
        try attempt("write \(path)") { () throws(SystemError) in try StoreFiles.writeNew(path, bytes) }
    }
}

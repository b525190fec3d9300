import ChunkCore
import Glibc
import LinuxSystem

/// The name of a skeleton's directory in `lower`. It is short, since 127 of them must fit into the options of an overlay.
enum SkeletonName: Hashable, Sendable, CustomStringConvertible {
    /// Of the layer of a snapshot.
    case layer(UInt64)
    /// Of a native image.
    case image(Digest)

    init?(_ name: String) {
        guard name.hasSuffix("s") else { return nil }
        if let image = Digest(hex: String(name.dropLast())) {
            self = .image(image)
        } else if let id = UInt64(name.dropLast()) {
            self = .layer(id)
        } else {
            return nil
        }
    }

    var description: String {
        switch self {
        case .layer(let id): "\(id)s"
        case .image(let digest): digest.hex + "s"
        }
    }

    /// The name of an empty directory beside the skeleton. overlayfs removes the backslash, and so finds the skeleton.
    var escaped: String { description.dropLast() + "\\s" }
}

/// What a complete skeleton was made from, in an extended attribute of its root: docs/internals/formats/store.md.
struct SkeletonRecord: Sendable {
    /// The file system that has its data.
    let image: Digest
    let bootstrap: Digest
    /// The bytes that it takes on disk.
    let bytes: UInt64
    /// The ID of the boot in which it was written; empty once it is synced.
    var boot: [UInt8]

    private static let attribute: String = "trusted.chunkd.skeleton"

    var isSynced: Bool { boot.isEmpty }

    /// Nil unless there is a record, on the inode that it was written to. A copy of a skeleton may lack attributes.
    /// - Throws: if the skeleton may be intact, and so in use.
    static func read(at path: String) throws(SystemError) -> SkeletonRecord? {
        let value: [UInt8]?
        let identity: FileIdentity
        do throws(SystemError) {
            value = try Directory.attributes(of: Array(path.utf8CString)).first {
                $0.name.elementsEqual(attribute.utf8)
            }?.value
            identity = try FileIdentity(path: path)
        } catch {
            // File systems report damaged metadata with the last two.
            if [ENOENT, ENOTDIR, EUCLEAN, EBADMSG].contains(error.errno) { return nil }
            throw error
        }
        guard let value else { return nil }
        var reader = ByteReader(value)
        guard let image: Digest = reader.digest(), let bootstrap: Digest = reader.digest(),
            let inode: UInt64 = reader.integer(), let bytes: UInt64 = reader.integer(),
            let boot = reader.take(reader.remaining), identity.inode == inode
        else { return nil }
        return SkeletonRecord(image: image, bootstrap: bootstrap, bytes: bytes, boot: Array(boot))
    }

    func write(to root: File) throws(SystemError) {
        var value = ByteWriter()
        value.digest(image)
        value.digest(bootstrap)
        value.integer(try FileIdentity(descriptor: root.descriptor).inode)
        value.integer(bytes)
        value.raw(boot)
        try root.setAttribute(named: Self.attribute, value.bytes)
    }
}

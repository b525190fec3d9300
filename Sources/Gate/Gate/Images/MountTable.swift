import ChunkCore
import LinuxSystem

/// The gate's own mounts of images, at one moment.
struct MountTable {
    let directory: StoreDirectory
    let entries: [MountEntry]

    /// The mounted images.
    var images: [Digest] {
        let parent = directory.root + "/images/"
        return entries.filter { $0.isOfImage && $0.mountPoint.hasPrefix(parent) }
            .compactMap { Digest(hex: $0.mountPoint.dropFirst(parent.count).prefix { $0 != "/" }) }
    }

    /// What is mounted at an image's mount point.
    subscript(image: Digest) -> [MountEntry] {
        let path: String = directory.mountPoint(image)
        return entries.filter { $0.mountPoint == path }
    }

    func isMounted(_ image: Digest) -> Bool { self[image].contains { $0.isOfImage } }
}

extension MountTable {
    /// Reads the mount table of this process.
    init(_ directory: StoreDirectory) throws(StoreError) {
        let entries: [MountEntry] = try attempt("read mounts") { () throws(SystemError) in try MountEntry.all() }
        self.init(directory: directory, entries: entries)
    }
}

internal import Glibc
internal import LinuxSystem

/// Fills an empty directory with reflinks of a layer's files. They share its data, and leave its link counts unchanged.
///
/// Hard links would double the link counts in both snapshotters, and gzip refuses such files. Moving the files would
/// lose preloaded images at a return to overlayfs. A symbolic link would lead out of the directory that containerd maps
/// for a user namespace, and to another layer once containerd's root is lost and its snapshot numbers are reused.
enum LayerClone {
    /// The paths are the node's, on one mount that has reflinks.
    static func fill(_ target: String, from source: String, on files: NodeFiles) throws {
        let directory: File = try Directory.open(files.local(target))
        let kind: FileSystemKind = try directory.fileSystem()
        // With -a alone, cp ignores the loss of an attribute, such as the mark of an opaque directory.
        let command = ["cp", "-a", "--preserve=xattr", "--reflink=always", source + "/.", target]
        _ = try files.run(command, seconds: 1800).result(of: "cp")
        // xfs has one ordered log, and cp changes this directory last. That spares the wait for what pods have written.
        if kind == .xfs { try directory.sync() } else { try directory.syncFileSystem() }
    }

    /// xfs can be formatted without them, and cp would then try every file.
    static func hasReflinks(_ directory: String) throws -> Bool {
        guard [.xfs, .btrfs].contains(try Directory.open(directory).fileSystem()) else { return false }
        let path: String = directory + "/" + Adoption.key
        let file = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL)
        try retrying("unlink", path) { unlink(path) }
        return file.cloneRange(from: file, at: 0, to: 0, count: 0)
    }
}

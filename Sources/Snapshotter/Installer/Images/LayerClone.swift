internal import Glibc
internal import LinuxSystem

/// Fills an empty directory with reflinks of a layer's files. They share its data, and leave its link counts unchanged.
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

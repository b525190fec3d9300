internal import ChunkModel

/// One mount that makes a snapshot's files visible (containerd, core/mount).
package struct SnapshotMount: Equatable, Sendable {
    package var type: String
    package var source: String
    package var options: [String]

    /// The mount of a snapshot on top of its ancestors.
    /// - Parameters:
    ///   - directory: the snapshot's own. It is not used for a view that shows only the ancestors.
    ///   - lowers: directories of its ancestors, nearest first. A native image counts as one directory.
    ///   - hasLayers: whether some of `lowers` are layers, which have file systems of their own.
    ///   - endsInImage: whether the last of `lowers` is the mount point of a native image.
    ///   - namespace: the container's, if the files below need other owners than on disk.
    static func of(
        _ kind: SnapshotRecord.Kind, directory: String, lowers: [String], hasLayers: Bool, endsInImage: Bool,
        in namespace: UserNamespace?
    ) -> SnapshotMount {
        let isWritable = kind == .active
        guard let nearest = lowers.first else {
            return SnapshotMount(
                type: "bind", source: directory + "/fs", options: [isWritable ? "rw" : "ro", "rbind"])
        }
        if !isWritable, lowers.count == 1, namespace == nil {
            return SnapshotMount(type: "bind", source: nearest, options: ["ro", "rbind"])
        }
        // Without an index, overlayfs allows one lower directory in many mounts, which is needed here.
        var options = ["index=off"]
        // Without xino, files and directories of other file systems would report different devices, and directories would
        // change their inode numbers.
        if hasLayers || endsInImage { options.append("xino=on") }
        var lowers: [String] = lowers
        if let namespace {
            // containerd 2.0 to 2.2 maps the parent of the lower directories, without the mounts below it. It takes the
            // mount point itself for the parent of "mount point/.".
            if endsInImage, lowers.count == 1 { lowers[0] += "/." }
            // containerd removes these two options and mounts the lower directories with other owners. It does not do
            // that for read-only bind mounts, so a view is an overlay as well.
            options += ["uidmap=\(namespace.users)", "gidmap=\(namespace.groups)"]
            if !isWritable { options.append("ro") }
        }
        if isWritable || namespace != nil { options += ["workdir=\(directory)/work", "upperdir=\(directory)/fs"] }
        options.append("lowerdir=" + lowers.joined(separator: ":"))
        return SnapshotMount(type: "overlay", source: "overlay", options: options)
    }
}

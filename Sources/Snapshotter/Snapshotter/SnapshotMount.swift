internal import ChunkCore

/// One mount that makes a snapshot's files visible (containerd, core/mount).
package struct SnapshotMount: Equatable, Sendable {
    package var type: String
    package var source: String
    package var options: [String]

    /// The mount of a snapshot on top of its ancestors.
    /// - Parameters:
    ///   - directory: the snapshot's own. It is not used for a view that shows only the ancestors.
    ///   - lowers: directories of its ancestors, nearest first. A native image counts as one directory.
    ///   - skeletons: whether `lowers` has them; nil if all of `lowers` are on the file system of `directory`.
    ///   - namespace: the container's, if the files below need other owners than on disk.
    static func of(
        _ kind: SnapshotRecord.Kind, directory: String, lowers: [String], skeletons: GateProtocol.SkeletonState?,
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
        var options: [String] = ["index=off"] + (skeletons?.overlayOptions ?? [])
        // containerd removes these two options and mounts the lower directories with other owners. It does not do that
        // for read-only bind mounts, so a view is an overlay as well.
        if let namespace { options += ["uidmap=\(namespace.users)", "gidmap=\(namespace.groups)"] }
        // Only the file system of an upper directory keeps its inode numbers, so a view with skeletons needs one too.
        if isWritable || namespace != nil || skeletons == .ready {
            if !isWritable { options.append("ro") }
            options += ["workdir=\(directory)/work", "upperdir=\(directory)/fs"]
        }
        options.append("lowerdir=" + lowers.joined(separator: ":"))
        return SnapshotMount(type: "overlay", source: "overlay", options: options)
    }

    /// Whether the options of an overlay fit into one page once containerd has removed the common parent of its lower
    /// directories. For a read-only mount it makes the upper directory one of them.
    static func fits(_ lowers: [String], below directory: String) -> Bool {
        let pageSize: Int = 4096
        let otherOptions: Int = 80
        var parent: [Substring] = directory.split(separator: "/")
        for lower in lowers {
            parent = zip(parent, lower.split(separator: "/")).prefix { $0 == $1 }.map(\.0)
        }
        let removed: Int = parent.reduce(1) { $0 + $1.utf8.count + 1 }
        let shortened: Int = lowers.reduce(0) { $0 + $1.utf8.count - removed + 1 }
        return shortened + 2 * directory.utf8.count + otherOptions < pageSize
    }
}

extension SnapshotMount {
    /// containerd makes no system call for it. As the last mount, it makes 2.3 mount an overlay to look up a user.
    static let noOperation = SnapshotMount(type: "none", source: "none", options: ["remount"])

    /// A bind mount of an overlay that chunkgate mounts. With the type `bind`, BuildKit would work on the path itself,
    /// and each of its system calls would ask chunkgate.
    init(showing path: String, isWritable: Bool) {
        self.init(type: "none", source: path, options: [isWritable ? "rw" : "ro", "rbind"])
    }

    /// A read-only overlay in which BuildKit finds a step's changes, as the one directory that its parent lacks. It does
    /// that only if it knows all options, so `xino=off` follows the path of an empty directory.
    init(plain lowers: [String], above empty: String) {
        let directories: String = (lowers + [empty]).joined(separator: ":")
        self.init(type: "overlay", source: "overlay", options: ["index=off", "lowerdir=\(directories),xino=off"])
    }
}

internal import ChunkCore

/// One mount that makes a snapshot's files visible (containerd, core/mount).
package struct SnapshotMount: Equatable, Sendable {
    package var type: String
    package var source: String
    package var options: [String]

    /// overlayfs's limit of lower directories, without the two that BuildKit's mounts may add.
    private static let maxLowers: Int = 498
    /// Bytes of all options together.
    private static let maxOptionsSize: Int = 4096

    /// The lower directories of a snapshot, followed by `count` empty file systems in `empty`. Those are left out if
    /// the overlay could not be mounted with them.
    static func pad(_ lowers: [String], with count: Int, in empty: String, for directory: String) -> [String] {
        let all = lowers + (0..<count).map { "\(empty)/\($0)" }
        // containerd makes long paths relative to their common parent.
        let common = all.reduce(Array((empty + "/").utf8)) { zip($0, $1.utf8).prefix { $0 == $1 }.map(\.0) }
        let parent = (common.lastIndex(of: UInt8(ascii: "/")) ?? -1) + 1
        // BuildKit's mounts have the most other options: five paths like the snapshot's.
        let others = 5 * directory.utf8.count + 100
        let size = all.reduce(others) { $0 + $1.utf8.count - parent + 1 }
        return all.count <= maxLowers && size < maxOptionsSize ? all : lowers
    }

    /// The mount of a snapshot on top of its ancestors.
    /// - Parameters:
    ///   - directory: the snapshot's own. It is not used for a view that shows only the ancestors.
    ///   - lowers: directories of its ancestors, nearest first. A native image counts as one directory.
    ///   - options: for an overlay.
    ///   - hasUpper: whether `directory` is the upper directory of an overlay. True for every active snapshot.
    ///   - namespace: the container's, if the files below need other owners than on disk.
    static func of(
        _ kind: SnapshotRecord.Kind, directory: String, lowers: [String], options: [String], hasUpper: Bool,
        in namespace: UserNamespace?
    ) -> SnapshotMount {
        let isWritable = kind == .active
        guard let nearest = lowers.first else {
            return SnapshotMount(
                type: "bind", source: directory + "/fs", options: [isWritable ? "rw" : "ro", "rbind"])
        }
        if !hasUpper, lowers.count == 1 {
            return SnapshotMount(type: "bind", source: nearest, options: ["ro", "rbind"])
        }
        // Without an index, overlayfs allows one lower directory in many mounts, which is needed here.
        var options: [String] = ["index=off"] + options
        // containerd removes these two options and mounts the lower directories with other owners. It does not do that
        // for read-only bind mounts, so a view is an overlay as well.
        if let namespace { options += ["uidmap=\(namespace.users)", "gidmap=\(namespace.groups)"] }
        if hasUpper {
            if !isWritable { options.append("ro") }
            options += ["workdir=\(directory)/work", "upperdir=\(directory)/fs"]
        }
        options.append("lowerdir=" + lowers.joined(separator: ":"))
        return SnapshotMount(type: "overlay", source: "overlay", options: options)
    }

    /// A view in which BuildKit finds a step's changes, as the one directory that the view of its parent lacks. It
    /// does that only if it knows all options, and otherwise reads both whole trees. So the options follow the path of
    /// an empty directory.
    static func forBuildKit(lowers: [String], above empty: String, options: [String]) -> SnapshotMount {
        let directories: String = "lowerdir=" + (lowers + [empty]).joined(separator: ":")
        return SnapshotMount(
            type: "overlay", source: "overlay",
            options: ["index=off", ([directories] + options).joined(separator: ",")])
    }
}

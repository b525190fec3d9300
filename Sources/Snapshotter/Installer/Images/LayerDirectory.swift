internal import CLinux
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// A committed snapshot's directory, whose files can be replaced with copies while overlays use them.
struct LayerDirectory: Sendable {
    /// The node's path of `fs`.
    let path: String
    let files: NodeFiles

    /// A copy that may be incomplete. Nothing has ever mounted it.
    private var draft: String { path + ".new" }
    /// The tree that was replaced. An overlay keeps the directory that it was mounted with, under any name.
    private var former: String { path + ".old" }

    var hasFormerTree: Bool { files.exists(former) }

    /// Of the overlays above this layer. Some have no snapshot in the kubelet's namespace, such as chunkgate's views.
    func mountPoints() throws -> Set<String> {
        let snapshot: String = path.parentDirectory
        // The paths of lower directories may be relative.
        let names: [String] = ["/", ":", "="].map { "\($0)\(snapshot.lastComponent)/fs" }
        let overlays: [String] = try files.overlays(in: snapshot.parentDirectory.parentDirectory)
        let above: [String] = overlays.filter { line in names.contains { strstr(line, $0) != nil } }
        return Set(above.compactMap { $0.words.dropFirst().first })
    }

    /// Adoption links all files of a layer or none, so the first one decides.
    func sharesFiles(with other: LayerDirectory) throws -> Bool {
        guard files.shareMount(path, other.path) else { return false }
        var comparison = Comparison(others: [try Directory.open(files.local(other.path))])
        try TreeWalk.walk(try Directory.open(files.local(path)), &comparison)
        if let failure = comparison.failure, failure.errno != ENOENT { throw failure }
        return comparison.isShared == true
    }

    /// `path` has a complete, durable tree at every moment. Blocks.
    func replaceWithCopy() throws {
        try locked { parent in
            guard !hasFormerTree else { return }
            try files.remove(draft)
            defer { tolerating("cannot remove an incomplete copy of a layer") { try files.remove(draft) } }
            try files.copyTree(path, to: draft)
            try parent.syncFileSystem()
            try Directory.rename(files.entry(draft), to: files.entry(former))
            try retrying("renameat2", path) { clinux_exchange(files.entry(former), files.entry(path)) }
        }
    }

    func removeDraft() throws { if files.exists(draft) { try locked { _ in try files.remove(draft) } } }

    /// For an uninstall, which overlayfs's snapshots outlast.
    static func removeDrafts(inContainerdRoot root: String, on files: NodeFiles) {
        let snapshots: String = root + "/io.containerd.snapshotter.v1.overlayfs/snapshots"
        for id in files.names(snapshots) {
            tolerating("cannot remove an incomplete copy of a layer") {
                try LayerDirectory(path: "\(snapshots)/\(id)/fs", files: files).removeDraft()
            }
        }
    }

    /// No overlay from before `replaceWithCopy` may be left. Blocks.
    func removeFormerTree() throws {
        guard hasFormerTree else { return }
        try locked { parent in
            // The exchange must reach the disk before the deletion.
            try parent.sync()
            try files.remove(former)
        }
    }

    /// Two pods can overlap on a node.
    private func locked(_ body: (File) throws -> Void) throws {
        let parent: File = try Directory.open(files.local(path.parentDirectory))
        defer { withExtendedLifetime(parent) {} }
        try parent.lock()
        try body(parent)
    }

    private struct Comparison: TreeVisitor {
        /// The other tree's counterparts of the directories that are being walked, innermost last.
        var others: [File]
        var isShared: Bool?
        var failure: SystemError?

        mutating func visit(_ name: EntryName, isDirectory: Bool, in directory: Int32, depth: Int) -> Bool {
            guard isShared == nil, failure == nil, let other: File = others.last else { return false }
            var ours = stat()
            var theirs = stat()
            do throws(SystemError) {
                try retrying("stat") { fstatat(directory, name, &ours, AT_SYMLINK_NOFOLLOW) }
                try retrying("stat") { fstatat(other.descriptor, name, &theirs, AT_SYMLINK_NOFOLLOW) }
                if ours.st_mode & S_IFMT == S_IFDIR, theirs.st_mode & S_IFMT == S_IFDIR {
                    others.append(try other.openEntry(name, flags: O_RDONLY | O_DIRECTORY))
                    return true
                }
                isShared = ours.st_ino == theirs.st_ino
            } catch { failed(error) }
            return false
        }

        mutating func leave(_ name: EntryName, in directory: Int32) { others.removeLast() }
        mutating func failed(_ error: SystemError) { failure = failure ?? error }
    }
}

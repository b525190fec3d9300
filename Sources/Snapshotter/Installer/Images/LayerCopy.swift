internal import Concurrency
internal import LinuxSystem

/// Fills an empty directory with a layer's files. They never share an inode with the originals, so link counts stay as in
/// the image.
enum LayerCopy {
    enum Method: Sendable { case clone, copy, copyBetweenMounts }

    /// Takes the advance copy, if there is one. The paths are the node's.
    static func copy(_ source: String, to target: String, on files: NodeFiles, by method: Method) async throws {
        try await OwnThread.run(named: "copy") { try fill(target, from: source, on: files, by: method) }
    }

    private static func fill(_ target: String, from source: String, on files: NodeFiles, by method: Method) throws {
        if AdvanceCopies(files: files).move(source, to: target) { return }
        // A single layer may be on another mount than its snapshotter's root.
        switch files.shareMount(source, target) ? method : .copyBetweenMounts {
        case .clone: return try LayerClone.fill(target, from: source, on: files)
        case .copy: try files.copyTree(source + "/.", to: target)
        case .copyBetweenMounts: _ = try files.run(["cp", "-a", source + "/.", target], seconds: 1800).result(of: "cp")
        }
        try Directory.open(files.local(target)).syncFileSystem()
    }
}

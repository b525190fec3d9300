internal import ChunkCore
internal import Containerd
internal import Glibc
internal import LinuxSystem

/// Bind mounts of chunkgate's images in the kubelet's directory. The mount table is the driver's only state.
struct VolumeMounts: Sendable {
    /// Free of symbolic links, like the paths in the mount table.
    let stateDirectory: String
    let kubeletDirectory: String

    /// Resolves the target path of a call, which must be in a pod's directory.
    func target(_ path: String) throws(RPCError) -> String {
        let names: [Substring] = path.split(separator: "/")
        let pods: String = Directory.resolved(kubeletDirectory + "/pods") + "/"
        if path.hasPrefix("/"), path.utf8.count < PATH_MAX, !path.utf8.contains(0), let last: Substring = names.last,
            !names.contains(where: { $0 == "." || $0 == ".." })
        {
            // The last component is not looked up, because the file system that is mounted there may be dead.
            let parent: String = Directory.resolved("/" + names.dropLast().joined(separator: "/"))
            if parent.hasPrefix(pods) { return "\(parent)/\(last)" }
        }
        throw RPCError(.invalidArgument, "the target path is not below \(pods)")
    }

    func isMounted(_ target: String) throws(SystemError) -> Bool {
        try MountEntry.all().contains { $0.mountPoint == target && $0.isOfImage }
    }

    /// Mounts read-only, nosuid and nodev. Throws ESTALE if chunkgate does not have the image mounted.
    func bind(_ image: Digest, at target: String) throws(SystemError) {
        try Directory.create(target, mode: 0o750)
        do throws(SystemError) { try Mount.bind(gatePath(of: image), onto: target, isConfined: true) } catch {
            rmdir(target)
            throw error
        }
    }

    /// Unmounts and removes the target, if it exists. Returns the image that was mounted there, if it is known.
    func remove(_ target: String) throws(SystemError) -> Digest? {
        let table: [MountEntry] = try MountEntry.all()
        let bound: MountEntry? = table.last { $0.mountPoint == target && $0.isOfImage }
        // A process on the node with an open file must not block the pod's deletion. chunkgate keeps serving it.
        if bound != nil { try Mount.unmount(target, lazily: true) }
        if rmdir(target) != 0, errno != ENOENT { throw SystemError(errno, "rmdir", target) }
        return table.filter { $0.device == bound?.device }.compactMap { image(atGatePath: $0.mountPoint) }.first
    }

    private func gatePath(of image: Digest) -> String { "\(stateDirectory)/gate/images/\(image.hex)/mnt" }

    private func image(atGatePath path: String) -> Digest? {
        guard let name: Substring = path.split(separator: "/").dropLast().last, let image: Digest = Digest(hex: name)
        else { return nil }
        return gatePath(of: image) == path ? image : nil
    }
}

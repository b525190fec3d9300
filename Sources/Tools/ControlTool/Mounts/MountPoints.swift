import ChunkCore
import Glibc
import LinuxSystem

/// The mount table, with questions about a directory and about chunkgate's mounts. The answers depend on `entries`
/// alone.
package struct MountPoints: Sendable {
    /// In the order of mountinfo: later entries cover earlier ones.
    package var entries: [MountEntry]

    /// The mounts of this process's namespace.
    package static func current() throws -> MountPoints { MountPoints(entries: try MountEntry.all()) }

    /// The topmost mount exactly at `path`; nil when nothing is mounted there.
    package func top(at path: String) -> MountEntry? { entries.last { $0.mountPoint == path } }

    /// All other mounts of the superblock that `entry` shows.
    package func others(of entry: MountEntry) -> [MountEntry] {
        entries.filter { $0.device == entry.device && $0.id != entry.id }
    }

    /// Whether `entry` is the last mount of the image in this namespace, apart from chunkgate's own. chunkgate checks
    /// this itself.
    package func isLast(_ entry: MountEntry) -> Bool {
        others(of: entry).allSatisfy { Self.gateImage(at: $0.mountPoint) != nil }
    }

    /// The manifest digest of the image that `entry` shows; nil when chunkgate's own mount of it is not visible here.
    package func image(of entry: MountEntry) -> Digest? {
        others(of: entry).lazy.compactMap { Self.gateImage(at: $0.mountPoint) }.first
    }

    /// The same, also for a mount that died with chunkgate, which has mounted the image anew since.
    package func image(ofDeadOrAlive entry: MountEntry) -> Digest? {
        image(of: entry)
            ?? entries.lazy.filter { $0.source == entry.source }.compactMap { Self.gateImage(at: $0.mountPoint) }.first
    }

    /// Checks that `directory` (absolute, resolved) can take an image.
    package func checkFree(_ directory: String) throws(ToolError) {
        guard let top = top(at: directory), top.isOfImage else { return }
        let which = image(ofDeadOrAlive: top).map { ", with the digest \($0)" } ?? ""
        throw ToolError(
            "conflict", "\(directory) already has an image mounted\(which)",
            hint: "choose another directory, or first run chunkctl umount \(directory)")
    }

    /// The directory where chunkgate mounts the image with this manifest digest, after it has verified its bytes.
    package static func gatePath(of manifest: Digest, stateDirectory: String) -> String {
        "\(stateDirectory)/gate/images/\(manifest.hex)/mnt"
    }

    /// Whether `path` is chunkgate's mount of this image, in any state directory. Only root can have given the mount
    /// that name, because no other user may rename a directory on the way to it.
    package func isGateMount(_ path: String, of manifest: Digest) -> Bool {
        guard Self.gateImage(at: path) == manifest, top(at: path)?.isOfImage == true else { return false }
        let names: [Substring] = path.split(separator: "/")
        return names.indices.allSatisfy { depth in
            guard let status: FileMode = FileMode(path: "/" + names[..<depth].joined(separator: "/")) else {
                return false
            }
            // In a sticky directory such as /var/tmp, users can rename only what they own.
            let isShared: Bool = status.mode & (S_IWGRP | S_IWOTH) != 0 && status.mode & S_ISVTX == 0
            return status.mode & S_IFMT == S_IFDIR && status.owner == 0 && !isShared
        }
    }

    /// The image that chunkgate itself mounts at `path`; nil for any other directory.
    private static func gateImage(at path: String) -> Digest? {
        let names = path.split(separator: "/").suffix(4).map(String.init)
        guard names.count == 4, names[0] == "gate", names[1] == "images", names[3] == "mnt" else { return nil }
        return Digest("sha256:\(names[2])")
    }

    /// chunkgate's EROFS mount at `path`. Binding a directory without that mount would show an empty tree.
    package func gateMount(at path: String) throws(ToolError) -> MountEntry {
        guard let entry = top(at: path), entry.isOfImage else {
            throw ToolError(
                "conflict", "chunkgate mounted the image at \(path), but that mount is not visible here",
                hint: "run chunkctl in chunkgate's mount namespace (nsenter -t PID -m)")
        }
        return entry
    }

    /// The EROFS mount at `directory` that `chunkctl umount` may remove.
    package func image(at directory: String) throws(ToolError) -> MountEntry {
        guard let entry = top(at: directory) else {
            throw Self.nothing(at: directory)
        }
        guard entry.isOfImage else {
            throw ToolError(
                "conflict", "\(directory) is a \(entry.type) mount, not an image", hint: "use umount(8) for it")
        }
        guard Self.gateImage(at: directory) == nil else {
            throw ToolError(
                "conflict", "\(directory) is chunkgate's own mount, shared by all users of the image",
                hint: "unmount the directory it was mounted on with chunkctl mount")
        }
        return entry
    }

    /// The error for a directory with nothing to unmount.
    package static func nothing(at path: String) -> ToolError {
        let isThere = access(path, F_OK) == 0
        return ToolError(
            "notFound", isThere ? "nothing is mounted at \(path)" : "\(path) does not exist: nothing is mounted there",
            hint: "findmnt -t erofs lists mounted images")
    }

    /// `path` without symbolic links, `.` and `..`; it must be a directory.
    package static func resolve(directory path: String) throws(ToolError) -> String {
        guard let resolved = realpath(path, nil) else {
            let code = errno
            throw ToolError(
                "notFound", "\(path): \(String(cString: strerror(code)))",
                hint: code == ENOENT ? "mkdir -p \(path)" : "")
        }
        defer { free(resolved) }
        // ENOTCONN: an image is mounted there whose chunkgate was killed.
        guard FileMode(path: String(cString: resolved)).map({ $0.mode & S_IFMT == S_IFDIR }) ?? (errno == ENOTCONN)
        else {
            throw ToolError("conflict", "\(path) is not a directory", hint: "specify a directory to mount on")
        }
        return String(cString: resolved)
    }
}

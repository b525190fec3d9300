import CLinux
import Glibc

/// One line of /proc/self/mountinfo (proc(5)).
package struct MountEntry: Equatable, Sendable {
    package var id: Int
    package var parent: Int
    /// `major:minor` of the superblock's device: equal for all mounts of one superblock.
    package var device: String
    /// Path inside the file system that is mounted.
    package var root: String
    package var mountPoint: String
    package var type: String
    /// The file or device that is mounted. For an EROFS file system on a loop device, the file under that device.
    package var source: String
    /// Options of the superblock, as the file system prints them: an overlay names its directories here.
    package var superOptions: String
    /// The peer groups from which this mount receives mounts and unmounts: `shared:N` and `master:N`, as `N`.
    package var peerGroups: [Int]

    /// Whether it may be the mount of an image: by EROFS, or by chunkgate itself where the kernel has none.
    package var isOfImage: Bool { type == "erofs" || type == Self.treeType }
    package var isOnLoopDevice: Bool { device.hasPrefix("7:") }
    /// The type of the file systems of chunkgate itself.
    package static let treeType = "fuse.chunkd"

    /// Parses a line; nil when it is malformed. Octal escapes (`\040`) are decoded.
    package init?(line: some StringProtocol) {
        let fields = line.split(separator: " ", omittingEmptySubsequences: true)
        guard fields.count >= 9, let id = Int(fields[0]), let parent = Int(fields[1]),
            let dash = fields.dropFirst(6).firstIndex(of: "-"), fields.count >= dash + 3
        else { return nil }
        self.id = id
        self.parent = parent
        device = String(fields[2])
        root = Self.unescape(fields[3])
        mountPoint = Self.unescape(fields[4])
        type = String(fields[dash + 1])
        let source = Self.unescape(fields[dash + 2])
        let loop = type == "erofs" && source.hasPrefix("/dev/loop") ? Int(source.dropFirst(9)) : nil
        self.source = loop.flatMap(LoopDevice.backing) ?? source
        superOptions = fields.count > dash + 3 ? Self.unescape(fields[dash + 3]) : ""
        peerGroups = fields[6..<dash].compactMap { field in
            field.hasPrefix("shared:") || field.hasPrefix("master:") ? Int(field.dropFirst(7)) : nil
        }
    }

    private static func unescape(_ field: some StringProtocol) -> String {
        guard field.utf8.contains(UInt8(ascii: "\\")) else { return String(field) }
        let bytes = Array(field.utf8)
        var out: [UInt8] = []
        var at = 0
        while at < bytes.count {
            if bytes[at] == UInt8(ascii: "\\"), at + 3 < bytes.count,
                let value = UInt8(String(decoding: bytes[at + 1...at + 3], as: UTF8.self), radix: 8)
            {
                out.append(value)
                at += 4
            } else {
                out.append(bytes[at])
                at += 1
            }
        }
        return String(decoding: out, as: UTF8.self)
    }

    /// All mounts of this process's mount namespace.
    package static func all() throws(SystemError) -> [MountEntry] {
        parse(try readProcFile("/proc/self/mountinfo"))
    }

    package static func parse(_ bytes: [UInt8]) -> [MountEntry] {
        String(decoding: bytes, as: UTF8.self).split(separator: "\n").compactMap { MountEntry(line: $0) }
    }
}

/// Reads a /proc or /sys file, whose size stat(2) does not report; at most `limit` bytes.
package func readProcFile(_ path: String, limit: Int = 16 << 20) throws(SystemError) -> [UInt8] {
    try File(path: path, flags: O_RDONLY).readToEnd(limit: limit - 1, path: path)
}

/// EROFS mounts and bind mounts.
package enum Mount {
    /// Mounts an EROFS image file read-only at `target` by the mount API. `devices` are the device table's files in
    /// slot order. The kernel opens them now, so they must be marked already (docs/internals/kernel.md, law 1).
    ///
    /// The mount is private: a mount made inside a copy of it appears neither here nor in another copy. On most hosts a
    /// new mount is shared by default.
    package static func erofs(image: String, devices: [String], at target: String) throws(SystemError) {
        try place(try detachedErofs(image: image, devices: devices), at: target)
    }

    /// The same mount without a place. It is in no mount table, and goes with the last open file on it.
    package static func detachedErofs(image: String, devices: [String]) throws(SystemError) -> File {
        let context = File(owning: try retrying("fsopen", "erofs") { clinux_fsopen("erofs") })
        func set(_ key: String, _ value: String) throws(SystemError) {
            do throws(SystemError) {
                try retrying("fsconfig", "\(key)=\(value)") {
                    clinux_fsconfig_string(context.descriptor, key, value)
                }
            } catch { throw SystemError(error.errno, error.call, error.subject + log(of: context)) }
        }
        // Block devices that cannot be written want it said.
        try retrying("fsconfig", "ro") { clinux_fsconfig_flag(context.descriptor, "ro") }
        try set("source", image)
        for device in devices { try set("device", device) }
        do throws(SystemError) {
            try retrying("fsconfig", "create \(image)") { clinux_fsconfig_create(context.descriptor) }
        } catch { throw SystemError(error.errno, error.call, error.subject + log(of: context)) }
        let readOnly: UInt32 = 1  // MOUNT_ATTR_RDONLY, mount_setattr(2)
        return File(owning: try retrying("fsmount", image) { clinux_fsmount(context.descriptor, readOnly) })
    }

    /// An empty ramfs without a place. Unlike tmpfs, its files can back an EROFS mount.
    package static func detachedRamfs() throws(SystemError) -> File {
        let context = File(owning: try retrying("fsopen", "ramfs") { clinux_fsopen("ramfs") })
        try retrying("fsconfig", "create ramfs") { clinux_fsconfig_create(context.descriptor) }
        return File(owning: try retrying("fsmount", "ramfs") { clinux_fsmount(context.descriptor, 0) })
    }

    /// A read-only overlay of directories, the topmost first (Linux 6.8). It is in no mount table, and goes with the
    /// last open file on it.
    package static func detachedOverlay(of directories: [String]) throws(SystemError) -> File {
        let context: File = File(owning: try retrying("fsopen", "overlay") { clinux_fsopen("overlay") })
        for path in directories {
            try retrying("fsconfig", path) { clinux_fsconfig_string(context.descriptor, "lowerdir+", path) }
        }
        try retrying("fsconfig", "create overlay") { clinux_fsconfig_create(context.descriptor) }
        let readOnly: UInt32 = UInt32(CLINUX_MOUNT_RDONLY)
        return File(owning: try retrying("fsmount", "overlay") { clinux_fsmount(context.descriptor, readOnly) })
    }

    /// Mounts an overlay on any kernel. E2BIG unless its options fit into one page.
    package static func overlay(
        _ options: [String], isWritable: Bool, relativeTo base: String, at target: String
    ) throws(SystemError) {
        let options: String = options.joined(separator: ",")
        guard options.utf8.count < 4096 else { throw SystemError(E2BIG, "mount", target) }
        try Thread.aside { () throws(SystemError) in
            try retrying("unshare", "working directory") { clinux_unshare_directories() }
            try retrying("chdir", base) { chdir(base) }
            try retrying("mount", target) {
                mount("overlay", target, "overlay", isWritable ? 0 : UInt(MS_RDONLY), options)
            }
        }
    }

    /// Whether the kernel has EROFS with several devices (Linux 5.16). True also when that cannot be found out.
    package static func hasErofs() -> Bool {
        do throws(SystemError) {
            let context = File(owning: try retrying("fsopen", "erofs") { clinux_fsopen("erofs") })
            try retrying("fsconfig", "device") { clinux_fsconfig_string(context.descriptor, "device", "/dev/null") }
            return true
        } catch { return ![ENODEV, EINVAL].contains(error.errno) }
    }

    /// Gives a new mount its place, as `erofs` does.
    package static func place(_ mount: File, at target: String) throws(SystemError) {
        try retrying("move_mount", target) { clinux_move_mount(mount.descriptor, target) }
        do throws(SystemError) {
            // This comes after move_mount, since a mount becomes shared when it is moved onto a shared one.
            try retrying("mount_setattr", target) { clinux_mount_setattr(mount.descriptor, 0) }
        } catch {
            // The mount must not stay, since its reads are not yet proven to be guarded.
            try? unmount(target, lazily: true)  // the first error is what matters
            throw error
        }
    }

    /// The kernel's messages about a failed mount step, read from the context (fsopen(2)).
    private static func log(of context: File) -> String {
        var out = ""
        var buffer = [UInt8](repeating: 0, count: 512)
        for _ in 0..<16 {
            let count = read(context.descriptor, &buffer, buffer.count)
            if count <= 0 { break }
            out += " [" + String(decoding: buffer[..<count], as: UTF8.self) + "]"
        }
        return out
    }

    /// Bind-mounts `source` at `target`, read-only; `isConfined`: without set-user-ID programs and devices. The mount
    /// has its flags before any process can reach it. ESTALE when `source` is no image.
    package static func bind(_ source: String, onto target: String, isConfined: Bool) throws(SystemError) {
        let mount = File(owning: try retrying("open_tree", source) { clinux_clone_mount(source) })
        // An image that was unmounted a moment ago leaves an empty directory, which looks like an empty image.
        guard try mount.fileSystem().isOfImage else {
            throw SystemError(ESTALE, "open_tree", "\(source): no image there")
        }
        let attributes = CLINUX_MOUNT_RDONLY | (isConfined ? CLINUX_MOUNT_NOSUID | CLINUX_MOUNT_NODEV : 0)
        try retrying("mount_setattr", source) { clinux_mount_setattr(mount.descriptor, attributes) }
        try retrying("move_mount", "\(source) on \(target)") { clinux_move_mount(mount.descriptor, target) }
    }

    /// A new user namespace. The maps have the form of /proc/PID/uid_map.
    package static func userNamespace(users: String, groups: String) throws(SystemError) -> File {
        File(owning: try retrying("create user namespace") { clinux_user_namespace(users, groups) })
    }

    /// Bind-mounts a directory read-only, with the owners of `userNamespace` if there is one.
    package static func show(_ source: String, at target: String, in userNamespace: File? = nil) throws(SystemError) {
        let mount = File(owning: try retrying("open_tree", source) { clinux_clone_mount(source) })
        try retrying("mount_setattr", source) { clinux_mount_setattr(mount.descriptor, CLINUX_MOUNT_RDONLY) }
        if let userNamespace {
            try retrying("map owners", source) { clinux_map_mount(mount.descriptor, userNamespace.descriptor) }
        }
        try place(mount, at: target)
    }

    /// Whether something is mounted at a path. It reads no mount table, and waits for no FUSE server.
    package static func isMountPoint(_ path: String) -> Bool { clinux_is_mount_point(path) == 1 }

    /// Unmounts; EBUSY while it is in use unless `lazily`.
    package static func unmount(_ target: String, lazily: Bool = false) throws(SystemError) {
        try retrying("umount2", target) { umount2(target, lazily ? Int32(MNT_DETACH) : 0) }
    }
}

import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// The mounts beside the gate's own through which processes see images: bind mounts, containers' overlays, and copies
/// in other mount namespaces. They are read from the kernel's mount tables each time, since notes of ours could be
/// lost, old or wrong.
///
/// A namespace without a process has no table to read. `LiveImages.isAlive` notices its mounts too, but cannot name them.
struct ImageUsers {
    struct User {
        var place: String
        /// The mount, and the process in whose table it was found; nil for this one. Its number alone would not do,
        /// since the kernel gives that to later mounts.
        var mount: MountEntry
        var pid: pid_t?

        /// For an error message.
        var text: String { place + ImageUsers.words(for: pid) }

        /// Whether that mount is still there. This reads one table instead of all.
        var remains: Bool {
            let table = try? readProcFile("/proc/\(pid.map(String.init) ?? "self")/mountinfo")
            return MountEntry.parse(table ?? []).contains(mount)
        }
    }

    /// A mount through which a process sees an image.
    private struct Sight {
        /// The image, by the hexadecimal digest, and its directory as the mount names it.
        var image: String
        var directory: String
        /// Nil for an overlay, which has a superblock of its own.
        var superblock: String?
        var place: String
        var mount: MountEntry
        var pid: pid_t?
    }

    /// By the hexadecimal digest of the image.
    private(set) var users: [String: [User]] = [:]
    /// The gate's own mounts by the hexadecimal digest, with their place in the file system that carries them.
    private var own: [String: Seat] = [:]
    private let images: String
    private let links: LayerLinks
    private var countsCopies: Bool = true
    /// By superblock: the images that are mounted from the file of an outer image, whose path does not name them.
    private var nested: [String: (hex: String, directory: String)] = [:]

    /// A mount's place: the peer groups of the mount it stands on, and its path in that file system.
    private struct Seat {
        var groups: [Int]
        var device: String
        var path: String
    }

    /// Images of other gates on this kernel: their directories, and the superblocks of their mounts.
    private var others: (directories: Set<String>, superblocks: Set<String>) = ([], [])

    /// Looks through the mount tables of all processes.
    /// - Parameter countsCopies: whether a copy of the gate's mount that an unmount would not reach is a use.
    static func find(in directory: StoreDirectory, countsCopies: Bool) throws(SystemError) -> ImageUsers {
        var found = ImageUsers(directory)
        found.countsCopies = countsCopies
        let table = try readProcFile("/proc/self/mountinfo")
        found.findOwn(table)
        var sights = found.look(through: table, of: nil)
        try MountEntry.eachOtherTable(than: table) { sights += found.look(through: $0, of: $1) }
        for sight in sights where !found.isOfAnotherGate(sight) {
            found.users[sight.image, default: []].append(User(place: sight.place, mount: sight.mount, pid: sight.pid))
        }
        return found
    }

    private init(_ directory: StoreDirectory) { (images, links) = (directory.root + "/images", LayerLinks(directory)) }

    /// The use of the image; nil when no mount beside the gate's own shows it.
    subscript(image: Digest) -> String? { users[image.hex]?.first?.text }

    /// The use of the image, if that mount is still there.
    func confirmed(_ image: Digest) -> String? { users[image.hex]?.first.flatMap { $0.remains ? $0.text : nil } }

    private mutating func findOwn(_ table: [UInt8]) {
        let entries = MountEntry.parse(table)
        for entry in entries where entry.isOfImage && entry.mountPoint.hasPrefix(images + "/") {
            guard let hex = image(of: entry)?.hex, entry.mountPoint == "\(images)/\(hex)/mnt" else { continue }
            own[hex] = Self.seat(of: entry, in: entries)
        }
    }

    private static func seat(of entry: MountEntry, in entries: [MountEntry]) -> Seat? {
        guard let parent = entries.first(where: { $0.id == entry.parent }) else { return nil }
        func inside(_ path: String) -> String { path == "/" ? "" : path }
        let below = entry.mountPoint.dropFirst(inside(parent.mountPoint).count)
        return Seat(groups: parent.peerGroups, device: parent.device, path: inside(parent.root) + below)
    }

    /// The mounts of images in one table, without those that are the gate's own.
    private mutating func look(through table: [UInt8], of pid: pid_t?) -> [Sight] {
        let entries = MountEntry.parse(table)
        var sights: [Sight] = []
        for entry in entries {
            switch entry.type {
            case _ where entry.isOfImage:
                guard let (hex, directory) = image(of: entry) else { continue }
                let isOwn = directory == "\(images)/\(hex)"
                if entry.mountPoint == directory + "/mnt", !isOwn {
                    others.directories.insert(directory)
                    others.superblocks.insert(entry.device)
                }
                if pid == nil && isOwn && entry.mountPoint == directory + "/mnt" { continue }
                if isUnmounted(with: hex, entry, in: entries) { continue }
                sights.append(
                    Sight(
                        image: hex, directory: directory, superblock: entry.device,
                        place: "mounted at \(entry.mountPoint)", mount: entry, pid: pid))
            case "overlay":
                for hex in links.snapshots(below: entry).compactMap({ links.image(of: $0)?.hex }) {
                    sights.append(
                        Sight(
                            image: hex, directory: "\(images)/\(hex)",
                            place: "below the container file system at \(entry.mountPoint)", mount: entry, pid: pid))
                }
                for path in entry.superOptions.split(whereSeparator: { ":,=".contains($0) }) {
                    guard let (hex, directory) = Self.image(at: String(path), file: "mnt") else { continue }
                    sights.append(
                        Sight(
                            image: hex, directory: directory,
                            place: "below the container file system at \(entry.mountPoint)", mount: entry, pid: pid))
                }
            default: break
            }
        }
        return sights
    }

    /// Whether a mount shows the copy of the image that another gate on this kernel has in another directory. Each gate
    /// mounts `DIRECTORY/bootstrap.erofs` at `DIRECTORY/mnt`. Only the tables are compared, since a lookup in a
    /// container's files could hang.
    private func isOfAnotherGate(_ sight: Sight) -> Bool {
        if let superblock = sight.superblock { return others.superblocks.contains(superblock) }
        return others.directories.contains(sight.directory)
    }

    /// Whether a copy goes when the gate unmounts its own. It does if it stands at the same place, on a mount to which
    /// the unmount is propagated: in another namespace, or where the state directory is mounted a second time.
    private func isUnmounted(with hex: String, _ entry: MountEntry, in entries: [MountEntry]) -> Bool {
        guard let own = own[hex], let seat = Self.seat(of: entry, in: entries) else { return false }
        guard seat.path == own.path else { return false }
        return seat.groups.contains { own.groups.contains($0) } || (!countsCopies && seat.device == own.device)
    }

    private static func words(for pid: pid_t?) -> String {
        guard let pid else { return "" }
        let name = (try? readProcFile("/proc/\(pid)/comm")) ?? []
        return " in the mount namespace of process \(pid) (\(String(decoding: name.dropLast(), as: UTF8.self)))"
    }

    /// The image that a mount shows, and its directory.
    private mutating func image(of entry: MountEntry) -> (hex: String, directory: String)? {
        for file in ["bootstrap.erofs", SpreadImage.fileName] {
            if let found = Self.image(at: entry.imageSource, file: file) { return found }
        }
        if nested[entry.device] == nil, SpreadFile.isNamed(by: entry.source) {
            nested[entry.device] = Self.image(at: entry.mountPoint, file: "mnt")
        }
        return nested[entry.device]
    }

    /// The image that a path `…/HEX/FILE` names, and its directory. containerd shortens paths of overlays, so the
    /// directory may be relative.
    private static func image(at path: String, file: String) -> (hex: String, directory: String)? {
        let parts = path.split(separator: "/").suffix(2)
        guard parts.count == 2, parts.last == file[...], let hex = parts.first.map(String.init),
            Digest(hex: hex) != nil
        else { return nil }
        return (hex, String(path.dropLast(file.count + 1)))
    }
}

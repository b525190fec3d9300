import ChunkCore
import Glibc
import LinuxSystem

/// The gate's own mounts of images, at one moment.
struct MountTable {
    let directory: StoreDirectory
    let entries: [MountEntry]

    /// The mounted images.
    var images: [Digest] {
        let parent = directory.root + "/images/"
        return entries.filter { $0.isOfImage && $0.mountPoint.hasPrefix(parent) }
            .compactMap { Digest(hex: $0.mountPoint.dropFirst(parent.count).prefix { $0 != "/" }) }
    }

    /// What is mounted at an image's mount point.
    subscript(image: Digest) -> [MountEntry] {
        let path: String = directory.mountPoint(image)
        return entries.filter { $0.mountPoint == path }
    }

    func isMounted(_ image: Digest) -> Bool { self[image].contains { $0.isOfImage } }
}

extension MountTable {
    /// Reads the mount table of this process.
    init(_ directory: StoreDirectory) throws(StoreError) {
        let entries: [MountEntry] = try attempt("read mounts") { () throws(SystemError) in try MountEntry.all() }
        self.init(directory: directory, entries: entries)
    }
}

extension MountEntry {
    /// Passes on the table of each mount namespace but this process's, with one of its processes. It misses those that
    /// have ended or are hidden.
    static func eachOtherTable(than own: [UInt8], _ take: ([UInt8], pid_t) -> Void) throws(SystemError) {
        // Tables that begin with the same mount are those of one namespace, seen from one root.
        func key(_ table: [UInt8]) -> [UInt8] { Array(table.prefix { $0 != UInt8(ascii: " ") }) }
        var seen: Set<[UInt8]> = [key(own)]
        for pid in try Directory.names("/proc").compactMap({ pid_t($0) }) {
            let path = "/proc/\(pid)/mountinfo"
            let table: [UInt8]? = tolerating(
                "cannot read the mounts of a process", expecting: [ENOENT, ESRCH, EINVAL, EACCES, EPERM]
            ) {
                let start: [UInt8] = try File(path: path, flags: O_RDONLY).bytes(at: 0, count: 4096)
                return seen.contains(key(start)) ? nil : try readProcFile(path)
            }
            guard let table else { continue }
            seen.insert(key(table))
            take(table, pid)
        }
    }

    /// The options of the overlays, in any mount namespace, that name a path below `root`.
    static func overlays(below root: String) throws(SystemError) -> [[Substring]] {
        let own: [UInt8] = try readProcFile("/proc/self/mountinfo")
        var entries: [MountEntry] = parse(own)
        try eachOtherTable(than: own) { table, _ in entries += parse(table) }
        return entries.filter { $0.type == "overlay" }.map { $0.superOptions.split(separator: ",") }.filter { options in
            options.contains { $0.split { ":=".contains($0) }.contains { $0.hasPrefix(root + "/") } }
        }
    }
}

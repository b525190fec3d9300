import CLinux
import Glibc
import LinuxSystem

/// Makes a snapshot's directory usable in an overlay without `metacopy` and `redirect_dir`. Every step leaves the
/// merged tree as it was, so the program may be killed at any time.
///
/// It is a process of its own, because the worker's reads of a layer would not wait for missing chunks.
enum CopyUpProgram {
    /// Selects this program. Its arguments are the directory, and optionally an overlay whose upper directory that is.
    static let variable: String = "CHUNKGATE_COPY_UP"

    private static let redirect: String = "trusted.overlay.redirect"

    /// What a directory has that matters to other overlays. Paths are relative to it.
    private struct Survey {
        var filesWithoutData: [[UInt8]] = []
        var renamedDirectories: [[UInt8]] = []
    }

    static func run(_ arguments: [String]) throws(SystemError) {
        // The next worker may give the directory to a container.
        try retrying("prctl") { clinux_end_with_parent() }
        guard let path: String = arguments.first else { throw SystemError(EINVAL, "find the directory") }
        let layer: File = try Directory.open(path)
        let found: Survey = try survey(layer)
        if !found.filesWithoutData.isEmpty || !found.renamedDirectories.isEmpty {
            guard arguments.count == 2 else { throw SystemError(EOPNOTSUPP, "use without metacopy", path) }
            let merged: File = try Directory.open(arguments[1])
            for file in found.filesWithoutData { try copyUpData(of: file, in: merged) }
            for directory in found.renamedDirectories { try detach(directory, in: merged, upper: layer) }
        }
    }

    private static func survey(_ layer: File) throws(SystemError) -> Survey {
        var found = Survey()
        try EntryWalk.walk(layer) { entry throws(SystemError) in
            if entry.isDirectory {
                if try entry.hasAttribute(redirect) { found.renamedDirectories.append(entry.path) }
                return
            }
            if entry.isRegular, try entry.hasAttribute("trusted.overlay.metacopy") {
                // Writing its data would remove the attribute, and chunkgate may not set it again.
                guard try !entry.hasAttribute("security.capability") else {
                    throw SystemError(EOPNOTSUPP, "cannot copy", "a file with capabilities")
                }
                found.filesWithoutData.append(entry.path)
            }
        }
        return found
    }

    /// overlayfs copies a file's data when it is opened for writing.
    private static func copyUpData(of path: [UInt8], in merged: File) throws(SystemError) {
        let before: stat = try merged.entry(at: path).status()
        // The container also runs without these copies, so they must not fill the disk.
        let space = try FileSystemSpace(of: merged)
        guard space.free >= DiskFloor.bytes(of: space) + UInt64(before.st_size) else {
            throw SystemError(ENOSPC, "copy up", String(decoding: path, as: UTF8.self))
        }
        let file = try File(beneath: merged, path: path, flags: O_WRONLY | O_NONBLOCK)
        try retrying("futimens") { futimens(file.descriptor, [before.st_atim, before.st_mtim]) }
        withExtendedLifetime(file) {}
    }

    /// Copies up all that a renamed directory shows, as mv(1) does where overlayfs refuses the rename.
    private static func detach(_ path: [UInt8], in merged: File, upper: File) throws(SystemError) {
        let flags: Int32 = O_RDONLY | O_DIRECTORY
        try EntryWalk.walk(try File(beneath: merged, path: path, flags: flags)) { entry throws(SystemError) in
            let whole: [UInt8] = path + [UInt8(ascii: "/")] + entry.path
            if !entry.isDirectory, entry.status.st_nlink > 1, (try? upper.entry(at: whole)) == nil {
                throw SystemError(EOPNOTSUPP, "cannot copy", "a hard link in a renamed directory")
            }
            if entry.isRegular { return try copyUpData(of: whole, in: merged) }
            let times: [timespec] = [entry.status.st_atim, entry.status.st_mtim]
            try retrying("utimensat") { utimensat(entry.directory, entry.name, times, AT_SYMLINK_NOFOLLOW) }
        }
        let directory = try File(beneath: upper, path: path, flags: flags)
        try directory.setAttribute(named: "trusted.overlay.opaque", Array("y".utf8))
        try retrying("fremovexattr") { clinux_remove_file_attribute(directory.descriptor, redirect) }
        withExtendedLifetime(directory) {}
    }
}

/// Passes each entry of a tenant's tree to a function, until that or the walk fails.
private struct EntryWalk: TreeVisitor {
    struct Entry {
        /// Relative to the root of the walk.
        let path: [UInt8]
        let directory: Int32
        let name: EntryName
        let status: stat

        var isDirectory: Bool { status.st_mode & S_IFMT == S_IFDIR }
        var isRegular: Bool { status.st_mode & S_IFMT == S_IFREG }

        func hasAttribute(_ attribute: String) throws(SystemError) -> Bool {
            let full: [CChar] = "/proc/self/fd/\(directory)/".utf8CString.dropLast() + name
            do throws(SystemError) {
                try retrying("lgetxattr") { clinux_get_attribute(full, attribute, nil, 0) }
                return true
            } catch {
                guard error.errno == ENODATA || error.errno == EOPNOTSUPP else { throw error }
                return false
            }
        }
    }

    /// No overlay can be asked for a longer one.
    private static let maxPath: Int = 4095

    private let take: (Entry) throws(SystemError) -> Void
    /// The paths of the open directories, each with a slash at its end.
    private var prefixes: [[UInt8]] = []
    private var failure: SystemError?

    static func walk(_ root: File, _ take: @escaping (Entry) throws(SystemError) -> Void) throws(SystemError) {
        var walk = EntryWalk(take)
        try TreeWalk.walk(root, &walk)
        if let failure: SystemError = walk.failure { throw failure }
    }

    private init(_ take: @escaping (Entry) throws(SystemError) -> Void) { self.take = take }

    mutating func visit(_ name: EntryName, isDirectory: Bool, in directory: Int32, depth: Int) -> Bool {
        guard failure == nil else { return false }
        prefixes.removeLast(prefixes.count - depth)
        let path: [UInt8] = (prefixes.last ?? []) + name.dropLast().map { UInt8(bitPattern: $0) }
        do throws(SystemError) {
            guard path.count <= Self.maxPath else { throw SystemError(ENAMETOOLONG, "walk") }
            var status = stat()
            try retrying("fstatat") { fstatat(directory, name, &status, AT_SYMLINK_NOFOLLOW) }
            let entry = Entry(path: path, directory: directory, name: name, status: status)
            try take(entry)
            if entry.isDirectory { prefixes.append(path + [UInt8(ascii: "/")]) }
            return entry.isDirectory
        } catch {
            failure = error
            return false
        }
    }

    mutating func leave(_ name: EntryName, in directory: Int32) {}

    mutating func failed(_ error: SystemError) { failure = failure ?? error }
}

import CLinux
import Glibc

/// Operations on directories and paths.
package enum Directory {
    /// Creates a directory, or changes the mode of an existing one. Nothing is written if nothing has to change, so an
    /// existing directory may be on a read-only or frozen disk. mkdir(2) would wait for a frozen one in any case.
    package static func create(_ path: String, mode: mode_t) throws(SystemError) {
        if !exists(path) {
            do throws(SystemError) {
                try retrying("mkdir", path) { mkdir(path, mode) }
            } catch  where error.errno == EEXIST {}
        }
        let file = try open(path)
        guard try file.status().st_mode & 0o7777 != mode else { return }
        do throws(SystemError) {
            try retrying("fchmod", path) { fchmod(file.descriptor, mode) }
        } catch  where error.errno == EROFS {}
    }

    /// Creates `PARENT/PREFIX-XXXXXX` for its owner only, and returns its path.
    package static func createTemporary(_ prefix: String, in parent: String) throws(SystemError) -> String {
        var template: [CChar] = Array("\(parent)/\(prefix)-XXXXXX".utf8CString)
        guard mkdtemp(&template) != nil else { throw SystemError(errno, "mkdtemp", parent) }
        return String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    /// The path without symbolic links, `.` and `//`, as the kernel's mount tables have it. Parts that do not exist yet
    /// stay as written.
    package static func resolved(_ path: String) -> String {
        if let found = realpath(path, nil) {
            defer { free(found) }
            return String(cString: found)
        }
        guard let slash = path.lastIndex(of: "/"), slash != path.startIndex else { return path }
        return resolved(String(path[..<slash])) + path[slash...]
    }

    /// Opens a directory. A symbolic link is refused.
    package static func open(_ path: String) throws(SystemError) -> File {
        try File(path: path, flags: O_RDONLY | O_DIRECTORY | O_NOFOLLOW)
    }

    /// Opens a directory beneath another.
    package static func open(_ name: String, beneath directory: File) throws(SystemError) -> File {
        try File(beneath: directory, name, flags: O_RDONLY | O_DIRECTORY)
    }

    /// Names in a directory, sorted, without `.` and `..`.
    package static func names(_ path: String) throws(SystemError) -> [String] {
        guard let stream = opendir(path) else { throw SystemError(errno, "opendir", path) }
        defer { closedir(stream) }
        var out: [String] = []
        while let entry = readdir(stream) {
            let name = withUnsafeBytes(of: &entry.pointee.d_name) { raw in
                String(decoding: raw.prefix { $0 != 0 }, as: UTF8.self)
            }
            if name != "." && name != ".." { out.append(name) }
        }
        return out.sorted()
    }

    /// Whether something is at `path` (a symbolic link counts, not its target).
    package static func exists(_ path: String) -> Bool {
        var value = stat()
        return lstat(path, &value) == 0
    }

    /// The user and group that own a directory.
    package static func owner(_ path: String) throws(SystemError) -> (uid: UInt32, gid: UInt32) {
        let value = try open(path).status()
        return (value.st_uid, value.st_gid)
    }

    /// Gives a directory to a user and a group. Nothing is written if they own it already.
    package static func give(_ path: String, uid: UInt32, gid: UInt32) throws(SystemError) {
        if try owner(path) == (uid, gid) { return }
        let directory = try open(path)
        try retrying("fchown", path) { fchown(directory.descriptor, uid, gid) }
    }

    /// Removes a directory, its files and one level of subdirectories: the store has no deeper ones. Never crosses into
    /// a mount (rmdir of a mount point fails with EBUSY). A directory that does not exist is no error.
    package static func removeFlat(_ path: String) throws(SystemError) {
        guard exists(path) else { return }
        for name in try names(path) {
            let child = path + "/" + name
            if unlink(child) == 0 { continue }
            if errno == ENOENT { continue }
            try retrying("rmdir", child) { rmdir(child) }
        }
        try retrying("rmdir", path) { rmdir(path) }
    }

    package static func link(_ path: String, to target: String) throws(SystemError) {
        try retrying("symlink", path) { symlink(target, path) }
    }

    /// The target of a symbolic link; nil if there is no link at `path`.
    package static func target(ofLink path: String) -> String? {
        var buffer = [UInt8](repeating: 0, count: Int(PATH_MAX))
        let count: Int = readlink(path, &buffer, buffer.count)
        return count < 0 ? nil : String(decoding: buffer[..<count], as: UTF8.self)
    }

    package static func rename(_ from: String, to: String) throws(SystemError) {
        try retrying("rename", "\(from) to \(to)") { Glibc.rename(from, to) }
    }

    /// Replaces a small file atomically: temporary name, fsync, rename.
    package static func replaceFile(_ path: String, _ bytes: [UInt8], mode: mode_t = 0o600) throws(SystemError) {
        let temporary = path + ".new"
        let file = try File(path: temporary, flags: O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW, mode: mode)
        try file.writeAll(bytes, at: 0)
        try file.sync()
        try rename(temporary, to: path)
    }
}

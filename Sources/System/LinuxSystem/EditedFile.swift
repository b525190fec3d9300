import CLinux
import Glibc

/// A file that belongs to the administrator or to another program, such as /etc/fstab. Writing it changes its bytes and
/// nothing else: symbolic links, hard links, owner, mode and extended attributes (ACLs, SELinux labels) stay.
///
/// Every call blocks on the disk.
package struct EditedFile: Sendable {
    /// The file itself, behind any symbolic links. It need not exist.
    package let path: String

    /// Limit of symbolic links, as in path_resolution(7).
    private static let maxLinks: Int = 40

    /// - Throws: EACCES for a link of another user than root and the caller, who could point it at any file.
    package init(_ path: String) throws(SystemError) {
        var current: String = path
        for _ in 0...Self.maxLinks {
            var status: stat = stat()
            guard lstat(current, &status) == 0, status.st_mode & S_IFMT == S_IFLNK else {
                self.path = current
                return
            }
            guard status.st_uid == 0 || status.st_uid == geteuid() else {
                throw SystemError(EACCES, "follow", "\(current), a symbolic link of user \(status.st_uid)")
            }
            var buffer: [UInt8] = [UInt8](repeating: 0, count: Int(PATH_MAX))
            let link: String = current
            let count: Int = try retrying("readlink", link) { readlink(link, &buffer, buffer.count) }
            let target: String = String(decoding: buffer[..<count], as: UTF8.self)
            current = buffer[0] == UInt8(ascii: "/") ? target : Self.directory(of: link) + "/" + target
        }
        throw SystemError(ELOOP, "follow", path)
    }

    /// The directory that has `path` as an entry.
    package static func directory(of path: String) -> String {
        guard let slash = path.utf8.lastIndex(of: UInt8(ascii: "/")) else { return "." }
        return slash == path.startIndex ? "/" : String(path[..<slash])
    }

    /// The whole content; nil when the file does not exist. EFBIG beyond `limit` bytes.
    package func read(limit: Int) throws(SystemError) -> [UInt8]? {
        guard let file = try existing(O_RDONLY | O_NONBLOCK) else { return nil }
        guard try file.size() <= UInt64(limit) else {
            throw SystemError(EFBIG, "read", "\(path), limit \(limit) bytes")
        }
        return try file.contents(limit: limit)
    }

    /// Keeps other editors out until the result is released. EWOULDBLOCK while another one has the lock.
    package func lock() throws(SystemError) -> File {
        let directory: File = try File(path: Self.directory(of: path), flags: O_RDONLY | O_DIRECTORY)
        try directory.lock()
        return directory
    }

    /// Replaces the content atomically. A file with several names, or one that is a mount point, is overwritten in place
    /// instead, since a rename would detach it.
    ///
    /// `mode` and `owner` apply to a new file only; the umask does not.
    package func write(_ bytes: [UInt8], mode: mode_t, owner: (uid: uid_t, gid: gid_t)? = nil) throws(SystemError) {
        let old: stat? = try existing(CLINUX_O_PATH)?.status()
        if let old, old.st_nlink > 1 { return try overwrite(bytes) }
        do throws(SystemError) {
            try replace(
                bytes, mode: old.map { $0.st_mode & 0o7777 } ?? mode,
                owner: old.map { ($0.st_uid, $0.st_gid) } ?? owner,
                copiesAttributes: old != nil)
        } catch {
            guard old != nil, [EBUSY, EROFS].contains(error.errno) else { throw error }
            try overwrite(bytes)
        }
    }

    private func existing(_ flags: Int32) throws(SystemError) -> File? {
        let file: File
        do throws(SystemError) { file = try File(path: path, flags: flags | O_NOFOLLOW) } catch {
            guard error.errno == ENOENT else { throw error }
            return nil
        }
        guard try file.status().st_mode & S_IFMT == S_IFREG else {
            throw SystemError(EINVAL, "edit", "\(path), which is not a regular file")
        }
        return file
    }

    private func replace(
        _ bytes: [UInt8], mode: mode_t, owner: (uid: uid_t, gid: gid_t)?, copiesAttributes: Bool
    ) throws(SystemError) {
        let directory: File = try File(path: Self.directory(of: path), flags: O_RDONLY | O_DIRECTORY)
        // Not NAME.new, which may be the administrator's own.
        let name: String = ".chunkd-\(String(UInt64.random(in: 0 ... .max), radix: 16)).new"
        let file: File = try File(beneath: directory, name, flags: O_WRONLY | O_CREAT | O_EXCL)
        defer { unlinkat(directory.descriptor, name, 0) }
        try file.writeAll(bytes, at: 0)
        if copiesAttributes { try copyAttributes(to: name, in: directory) }
        if let owner { try retrying("fchown", path) { fchown(file.descriptor, owner.uid, owner.gid) } }
        try retrying("fchmod", path) { fchmod(file.descriptor, mode) }
        try file.sync()
        try retrying("rename", path) { renameat(directory.descriptor, name, AT_FDCWD, path) }
        try directory.sync()
    }

    private func copyAttributes(to entry: String, in directory: File) throws(SystemError) {
        // These two are checksums of the old content.
        let stale: [String] = ["security.ima", "security.evm"]
        for attribute in try Directory.attributes(of: Array(path.utf8CString)) {
            let name: String = String(decoding: attribute.name, as: UTF8.self)
            if stale.contains(name) { continue }
            do throws(SystemError) {
                try retrying("setxattr", "\(name) of \(path)") {
                    clinux_set_attribute(directory.descriptor, entry, name, attribute.value, attribute.value.count)
                }
            } catch  where error.errno == EOPNOTSUPP {}
        }
    }

    private func overwrite(_ bytes: [UInt8]) throws(SystemError) {
        guard let file = try existing(O_WRONLY) else { throw SystemError(ENOENT, "open", path) }
        // Space is reserved first, so that a full disk leaves the old content whole.
        let code: Int32 = bytes.isEmpty ? 0 : posix_fallocate(file.descriptor, 0, off_t(bytes.count))
        if code == ENOSPC || code == EDQUOT { throw SystemError(code, "write", path) }
        try file.writeAll(bytes, at: 0)
        try file.truncate(to: UInt64(bytes.count))
        try file.sync()
    }
}

import CLinux
import Glibc

/// A file's type, permissions and owners. For modules that load Foundation through a dependency: the compiler may
/// attribute `stat` to CoreFoundation there, and then hides its members.
package struct FileMode: Sendable {
    package let mode: mode_t
    package let owner: uid_t
    package let group: gid_t

    private init(_ status: stat) { (mode, owner, group) = (status.st_mode, status.st_uid, status.st_gid) }

    package init(of file: borrowing File) throws(SystemError) { self.init(try file.status()) }

    /// Of `path` itself, even if it is a symbolic link. Nil on failure, with `errno` set.
    package init?(path: String) {
        var status: stat = stat()
        guard lstat(path, &status) == 0 else { return nil }
        self.init(status)
    }
}

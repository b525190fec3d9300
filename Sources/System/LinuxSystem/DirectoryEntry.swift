import CLinux
import Glibc

// Entries of an open directory, by their names. A name that is a link is never followed.
extension File {
    /// Opens an entry of this directory, with O_CLOEXEC. `flags` as in open(2).
    package func openEntry(_ name: EntryName, flags: Int32, mode: mode_t = 0o600) throws(SystemError) -> File {
        File(
            owning: try retrying("openat", DirectoryStream.text(name)) {
                clinux_open_entry(descriptor, name, flags, mode)
            })
    }

    /// Names what is at a path beneath this directory, without opening it. It may itself be a symbolic link.
    package func entry(at path: [UInt8]) throws(SystemError) -> File {
        try File(beneath: self, path: path, flags: CLINUX_O_PATH)
    }

    /// The target of a symbolic link from `entry(at:)`.
    package func linkTarget() throws(SystemError) -> [UInt8] {
        var buffer = [UInt8](repeating: 0, count: Int(PATH_MAX))
        let count: Int = try retrying("readlinkat") { readlinkat(descriptor, "", &buffer, buffer.count) }
        return Array(buffer[..<count])
    }

    /// Sets an extended attribute of an entry of this directory; `.` is the directory itself.
    package func setAttribute(_ attribute: [UInt8], _ value: [UInt8], of name: EntryName) throws(SystemError) {
        let text = attribute.map { CChar(bitPattern: $0) } + [0]
        try retrying("lsetxattr", DirectoryStream.text(name)) {
            clinux_set_attribute(descriptor, name, text, value, value.count)
        }
    }
}

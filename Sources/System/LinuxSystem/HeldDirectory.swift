import CLinux
import Glibc

/// A directory with another owner or mode, until it is given back.
package struct HeldDirectory: Sendable {
    private let user: uid_t
    private let group: gid_t
    private let mode: mode_t

    /// Takes a directory from its owner, so that only root can exchange its entries.
    package init(_ directory: File) throws(SystemError) {
        let status = try directory.status()
        (user, group, mode) = (status.st_uid, status.st_gid, status.st_mode & 0o7777)
        // The owner could undo a new mode.
        try retrying("fchown") { fchown(directory.descriptor, 0, 0) }
        try retrying("fchmod") { fchmod(directory.descriptor, 0o700) }
    }

    /// Lets the caller write to a read-only directory of its own. Nil for all other directories.
    package init?(unlocking directory: File) throws(SystemError) {
        let status = try directory.status()
        guard status.st_uid == geteuid(), status.st_mode & S_IRWXU != S_IRWXU else { return nil }
        (user, group, mode) = (status.st_uid, status.st_gid, status.st_mode & 0o7777)
        try retrying("fchmod") { [mode] in fchmod(directory.descriptor, mode | S_IRWXU) }
    }

    /// Restores the directory's owner and mode.
    package func giveBack(_ directory: File) throws(SystemError) {
        try retrying("fchown") { fchown(directory.descriptor, user, group) }
        try retrying("fchmod") { fchmod(directory.descriptor, mode) }
    }
}

import CLinux
import Glibc
import LinuxSystem

/// The files in which containerd looks up a container's user. With `metacopy`, chmod(2) copies one up without its data.
enum UserFiles {
    private static let names: [String] = ["passwd", "group"]
    /// The errors of a directory without such a file or mark.
    private static let absences: Set<Int32> = [ENOENT, ENOTDIR, ELOOP, ENODATA, EOPNOTSUPP]

    /// Whether one of them may read as zeros in this upper directory. It is a tenant's, so no link is followed.
    static func mayLackData(in upper: String) -> Bool {
        let directory: File
        do throws(SystemError) {
            directory = try File(path: upper + "/etc", flags: O_RDONLY | O_DIRECTORY | O_NOFOLLOW)
        } catch { return !absences.contains(error.errno) }
        defer { withExtendedLifetime(directory) {} }
        return names.contains { name in
            let path: String = "/proc/self/fd/\(directory.descriptor)/\(name)"
            do throws(SystemError) {
                try retrying("lgetxattr") { clinux_get_attribute(path, SkeletonWriter.metacopy, nil, 0) }
                return true
            } catch { return !absences.contains(error.errno) }
        }
    }
}

import Glibc
import LinuxSystem

/// The page cache of a test's own files. `drop_caches` would slow down every other test on the machine.
package enum CachedPages {
    /// Drops the clean pages of all regular files beneath these directories, including those of mounts.
    package static func drop(beneath directories: String...) throws(SystemError) {
        for directory in directories { try drop(BytePath(directory)) }
    }

    private static func drop(_ path: BytePath) throws(SystemError) {
        do throws(SystemError) {
            switch try path.status().st_mode & S_IFMT {
            case S_IFDIR: for name in try path.entries() { try drop(path.appending(name)) }
            // A length of 0 means all of the file.
            case S_IFREG: try path.open(O_RDONLY).dropCache(0..<0)
            default: break
            }
        } catch  where error.errno == ENOENT {
            // A daemon has removed it meanwhile.
        }
    }
}

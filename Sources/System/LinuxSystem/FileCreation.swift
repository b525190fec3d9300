import CLinux
import Glibc

// For programs that create many files with exact attributes.
extension File {
    /// Sets an extended attribute of this open file.
    package func setAttribute(named name: String, _ value: [UInt8]) throws(SystemError) {
        try retrying("fsetxattr", name) { clinux_set_file_attribute(descriptor, name, value, value.count) }
    }

    /// Makes everything durable that was written to this file's file system.
    package func syncFileSystem() throws(SystemError) {
        try retrying("syncfs") { clinux_sync_file_system(descriptor) }
    }
}

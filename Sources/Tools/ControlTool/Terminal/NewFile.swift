import Glibc
import LinuxSystem

/// Makes new files, and never replaces an existing one.
package enum NewFile {
    /// Opens a new file that only its owner can read.
    package static func create(_ path: String) throws -> File {
        do throws(SystemError) {
            return try File(path: path, flags: O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode: 0o600)
        } catch {
            throw error.errno == EEXIST
                ? ToolError("conflict", "\(path) already exists", hint: "choose another file, or remove it")
                : ToolError(error)
        }
    }

    package static func write(_ bytes: [UInt8], to path: String) throws { try create(path).writeAll(bytes, at: 0) }
}

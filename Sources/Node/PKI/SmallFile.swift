import Glibc
import LinuxSystem

/// Reads and writes tokens, certificates and keys. All functions block on file I/O.
enum SmallFile {
    /// The same limit as for all identity files.
    static let maxPEMBytes: Int = 256 << 10

    static func read(_ path: String, limit: Int = maxPEMBytes) throws(IssuerError) -> [UInt8] {
        do throws(SystemError) { return try File(path: path, flags: O_RDONLY).contents(limit: limit) } catch {
            throw IssuerError(.unavailable, "cannot read \(path): \(error)")
        }
    }

    /// Replaces the file atomically. Creates its directory if that is missing.
    static func write(_ path: String, _ bytes: [UInt8], mode: mode_t) throws(IssuerError) {
        let directory: String = String(path[..<(path.lastIndex(of: "/") ?? path.startIndex)])
        do throws(SystemError) {
            if !directory.isEmpty, !Directory.exists(directory) { try Directory.create(directory, mode: 0o700) }
            try Directory.replaceFile(path, bytes, mode: mode)
        } catch { throw IssuerError(.unavailable, "cannot write \(path): \(error)") }
    }
}

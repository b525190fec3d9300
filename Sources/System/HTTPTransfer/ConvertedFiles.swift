import Glibc
import LinuxSystem
import PEMText
import Synchronization

/// The PEM files that libcurl cannot read as they were saved. It gets all others by path, since it shares parsed CAs
/// between connections only then.
enum ConvertedFiles {
    private struct Entry {
        let stamp: FileStamp
        let pem: [UInt8]?
    }

    /// Limit of a file in bytes. A larger one is left to libcurl.
    private static let maxBytes = 4 << 20
    /// Limit of remembered files. Renewed certificates can have new names.
    private static let maxEntries = 1024
    private static let entries = Mutex([String: Entry]())

    /// What libcurl must get instead of the file; nil if it can read the file, or must report why not. A file is read
    /// only after it has changed.
    static func pem(of path: String) -> [UInt8]? {
        guard let stamp = FileStamp(path: path) else { return nil }
        if let known = entries.withLock({ $0[path] }), known.stamp == stamp { return known.pem }
        // Opening a pipe would take its content from libcurl.
        guard let status = FileMode(path: Directory.resolved(path)), status.mode & S_IFMT == S_IFREG,
            let raw = try? File(path: path, flags: O_RDONLY | O_NONBLOCK).contents(limit: maxBytes)
        else { return nil }
        let text = PEMText(raw)
        let entry = Entry(stamp: stamp, pem: text.isConverted ? text.bytes : nil)
        entries.withLock { entries in
            if entries.count >= maxEntries { entries.removeAll() }
            entries[path] = entry
        }
        return entry.pem
    }
}

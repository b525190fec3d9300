import Glibc
import LinuxSystem

/// Small local files, and a thread for calls that block.
enum LocalFile {
    /// Limit of a credentials file in bytes.
    static let maxSize = 1 << 20

    /// The path, if there is a file that this user may read.
    static func existing(_ path: String) -> String? { access(path, R_OK) == 0 ? path : nil }

    /// The whole file; nil when there is none. Blocks, so it must not run on the cooperative pool.
    static func read(_ path: String) throws(RegistryError) -> [UInt8]? {
        let descriptor = open(path, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else {
            if errno == ENOENT || errno == ENOTDIR { return nil }
            let code = errno
            guard code == EACCES else {
                throw RegistryError(.credentials, "\(path) cannot be read: \(String(cString: strerror(code)))")
            }
            let user = userName
            throw RegistryError(.credentials, "user \(user) may not read \(path): chown \(user) \(path)")
        }
        guard let bytes = try? File(owning: descriptor).readToEnd(limit: maxSize), bytes.count <= maxSize else {
            throw RegistryError(.credentials, "\(path): read error, or more than \(maxSize) bytes")
        }
        return bytes
    }

    /// The name of the user that this process runs as.
    private static var userName: String {
        var entry = passwd()
        var found: UnsafeMutablePointer<passwd>?
        var buffer = [CChar](repeating: 0, count: 4096)
        guard getpwuid_r(geteuid(), &entry, &buffer, buffer.count, &found) == 0, found != nil else {
            return "\(geteuid())"
        }
        return String(cString: entry.pw_name)
    }
}

/// Runs a blocking call on a thread of its own. For rare calls, such as reading credentials or running a helper.
func onOwnThread<T: Sendable>(stackSize: Int = 512 << 10, _ body: @escaping @Sendable () -> T) async -> T {
    await withCheckedContinuation { continuation in
        do throws(SystemError) {
            try Thread.start("credentials", stackSize: stackSize) { continuation.resume(returning: body()) }.detach()
        } catch {
            // No thread can be started. Blocking here once is better than failing.
            continuation.resume(returning: body())
        }
    }
}

import ChunkCore
import Concurrency
import Glibc
import LinuxSystem

/// Small local files, and a thread for calls that block.
package enum LocalFile {
    /// Limit of a credentials file in bytes.
    package static let maxSize = 1 << 20

    /// The path, if there is a file that this user may read.
    static func existing(_ path: String) -> String? { failure(path, R_OK) == nil ? path : nil }

    /// The whole file; nil when there is none. Blocks, so it must not run on the cooperative pool.
    package static func read(_ path: String) throws(RegistryError) -> [UInt8]? {
        let descriptor = open(path, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else {
            let code: Int32 = errno
            if code == ENOENT || code == ENOTDIR { return nil }
            throw RegistryError(.credentials, reason(code, path))
        }
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try File(owning: descriptor).readToEnd(limit: maxSize) } catch {
            throw RegistryError(.credentials, reason(error.errno, path))
        }
        guard bytes.count <= maxSize else {
            throw RegistryError(.credentials, "\(path) has more than \(maxSize) bytes")
        }
        return bytes
    }

    /// Like `read`, for a file that must be text.
    package static func text(_ path: String) throws(RegistryError) -> TextFile? {
        guard let bytes = try read(path) else { return nil }
        return try text(bytes, from: path)
    }

    static func text(_ bytes: [UInt8], from path: String) throws(RegistryError) -> TextFile {
        do { return try TextFile(bytes) } catch { throw RegistryError(.credentials, "\(path): \(error)") }
    }

    /// Why this user cannot read a file. Nil if it can, or if there is no such file and it is not required.
    package static func problem(_ path: String, isRequired: Bool = false) -> String? {
        guard let code: Int32 = failure(path, R_OK) else {
            // Only a directory's name may end in a slash.
            return failure(path + "/", F_OK) == nil ? reason(EISDIR, path) : nil
        }
        guard code == ENOENT || code == ENOTDIR else { return reason(code, path) }
        if Directory.exists(path) { return "\(path) is a symbolic link to a file that does not exist" }
        return isRequired ? "\(path) does not exist" : nil
    }

    /// Like `problem`, for a file of CA certificates.
    static func problem(authorities path: String, isRequired: Bool = false) -> String? {
        problem(pem: path, isRequired: isRequired, needsCertificate: true)
    }

    /// Like `problem`, for a PEM file.
    static func problem(pem path: String, isRequired: Bool = false, needsCertificate: Bool = false) -> String? {
        if let problem: String = problem(path, isRequired: isRequired) { return problem }
        guard let bytes = try? File(path: path, flags: O_RDONLY | O_NONBLOCK).contents(limit: maxSize) else {
            return nil
        }
        if let problem = PEMFile(bytes).problem { return "\(path): \(problem)" }
        let isMissing = needsCertificate && bytes.firstRange(of: "CERTIFICATE-----".utf8) == nil
        return isMissing ? "\(path) contains no PEM certificate" : nil
    }

    /// Why this user cannot read any file in a directory; nil if it can, or if there is no such directory.
    static func problem(directory: String) -> String? {
        closedDirectory(above: directory + "/").map { "user \(userName) may not enter the directory \($0)" }
    }

    /// The first directory on the way to a file that this user may not enter.
    package static func closedDirectory(above path: String) -> String? {
        return path.indices.dropFirst().filter { path[$0] == "/" }.map { String(path[..<$0]) }
            .first { failure($0 + "/.", F_OK) == EACCES }
    }

    /// The errno with which an access would fail. The file is not opened, since it may be a pipe.
    private static func failure(_ path: String, _ mode: Int32) -> Int32? {
        faccessat(AT_FDCWD, path, mode, AT_EACCESS) == 0 ? nil : errno
    }

    private static func reason(_ code: Int32, _ path: String) -> String {
        guard code == EACCES else { return "\(path) cannot be read: \(String(cString: strerror(code)))" }
        let user: String = userName
        let refusal: String = "user \(user) may not read \(path)"
        if let closed: String = closedDirectory(above: path) { return "\(refusal), because it may not enter \(closed)" }
        guard FileStamp(path: path) != nil else { return "\(refusal), a link into a directory that it may not enter" }
        return "\(refusal): chown \(user) \(path)"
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
package func onOwnThread<T: Sendable>(stackSize: Int = 512 << 10, _ body: @escaping @Sendable () -> T) async -> T {
    do { return try await OwnThread.run(named: "credentials", stackSize: stackSize, body) } catch {
        // No thread can be started. Blocking here once is better than failing.
        return body()
    }
}

import ChunkCore
import Glibc
import LinuxSystem

/// The reason why the store refuses an image or a chunk.
struct StoreError: Error, CustomStringConvertible, Sendable {
    /// A closed set, for metric labels and errnos on the wire.
    enum Code: String, Sendable {
        case system, digestMismatch, manifestMismatch, invalidIndex, invalidBootstrap, invalidLayer,
            unsupportedFileSystem
        case newerFormat, notFound, busy, limit, untrusted, unguarded, diskFull
    }

    let code: Code
    /// The message: what failed, where, and what was expected and found.
    let message: String
    /// The errno behind `system`, or a fitting one for the wire.
    let errno: Int32
    /// The work after which the request can be repeated.
    private(set) var step: SlowStep?

    init(_ code: Code, _ message: String, errno: Int32) {
        self.code = code
        self.message = message
        self.errno = errno
    }

    init(lacking step: SlowStep) {
        self.init(.busy, "the image is being prepared", errno: EAGAIN)
        self.step = step
    }

    /// A failed system call, with what was being done.
    init(_ error: SystemError, _ doing: String) {
        self.init(.system, "\(doing): \(error)", errno: error.errno)
    }

    /// Whether files are damaged or gone, so that right ones may replace them. Files that the disk only fails to read
    /// just now may be in order.
    var isDamage: Bool {
        // A symbolic link in a file's place is ELOOP.
        [.digestMismatch, .manifestMismatch, .invalidIndex].contains(code) || [ENOENT, ELOOP].contains(errno)
    }

    var description: String { message }
}

/// Runs system calls. A failure names what was being done.
func attempt<Result: ~Copyable>(
    _ doing: @autoclosure () -> String, _ body: () throws(SystemError) -> Result
) throws(StoreError) -> Result {
    do throws(SystemError) { return try body() } catch { throw StoreError(error, doing()) }
}

/// Like `try?`, but the error is logged and counted unless its errno is an expected result.
@discardableResult
func tolerating<Value>(_ message: StaticString, expecting: [Int32], _ body: () throws -> Value?) -> Value? {
    do { return try body() } catch {
        let code: Int32 = (error as? StoreError)?.errno ?? (error as? SystemError)?.errno ?? 0
        if !expecting.contains(code) { ToleratedErrors.note(message, error) }
        return nil
    }
}

func requireDigest(_ found: Digest, _ expected: Digest, of what: String) throws(StoreError) {
    if found == expected { return }
    throw StoreError(.digestMismatch, "\(what) hashes to \(found), expected \(expected)", errno: EIO)
}

import ChunkCore
import LinuxSystem
import Synchronization

/// An access token for the Hub. Its description names only where it came from.
struct HubToken: Equatable, Sendable, CustomStringConvertible {
    private static let maxLength: Int = 4096

    let value: String
    let description: String

    /// Nil for a blank text.
    init?(_ text: [UInt8], from location: String) throws(RegistryError) {
        value = try LocalFile.text(text, from: location).trimmedValue
        description = "the token from \(location)"
        if value.isEmpty { return nil }
        guard value.utf8.count <= Self.maxLength, value.utf8.allSatisfy({ $0 > 32 && $0 < 127 }) else {
            throw RegistryError(
                .credentials, "\(description) is malformed: expected one word of up to \(Self.maxLength) characters")
        }
    }
}

/// A token in a variable, or in a file that may appear, change and disappear. Thread-safe.
package final class HubTokenSource: Sendable {
    package enum Location: Equatable, Sendable {
        case variable(String, name: String)
        /// Unless `isRequired`, a file that cannot be read counts as missing.
        case file(String, isRequired: Bool)
    }

    private let location: Location
    private let last: Mutex<(token: HubToken?, stamp: FileStamp?, time: ContinuousClock.Instant)?> = Mutex(nil)
    /// Why the last read failed.
    private let failure = Mutex<String?>(nil)

    package init(_ location: Location) { self.location = location }

    /// The name of the variable, or the path of the file.
    package var origin: String {
        switch location {
        case .variable(_, let name): name
        case .file(let path, _): path
        }
    }

    var exists: Bool { if case .file(let path, _) = location { FileStamp(path: path) != nil } else { true } }

    var isRequired: Bool { if case .file(_, let isRequired) = location { isRequired } else { true } }

    /// Why the file gives no token; nil if it is only missing or blank, or has given one before.
    var problem: String? {
        guard case .file(let path, _) = location, last.withLock({ $0?.token }) == nil else { return nil }
        return LocalFile.problem(path) ?? failure.withLock { $0 }
    }

    /// Reads the file now, while the agent may still be root. At a reload, an equal source keeps what it has read.
    package func loaded(keeping old: HubTokenSource?) -> HubTokenSource {
        if let old, old.location == location { return old }
        // A failure is reported to the first request that needs the token.
        _ = try? read()
        return self
    }

    /// The current token. The file is read when it has changed, and at least every 30 s.
    func token() async throws(RegistryError) -> HubToken? {
        guard case .file(let path, _) = location else { return try read() }
        if let known = last.withLock({ $0 }), known.stamp == FileStamp(path: path), .now < known.time + .seconds(30) {
            return known.token
        }
        return try await onOwnThread { Result { () throws(RegistryError) in try self.read() } }.get()
    }

    /// Blocks. If the file can no longer be read, its last token stays in use.
    func read() throws(RegistryError) -> HubToken? {
        switch location {
        case .variable(let text, let name): return try HubToken(Array(text.utf8), from: name)
        case .file(let path, let isRequired):
            let stamp: FileStamp? = FileStamp(path: path)
            var token: HubToken? = last.withLock { $0?.token }
            failure.withLock { $0 = nil }
            do throws(RegistryError) { token = try HubToken(try LocalFile.read(path) ?? [], from: path) } catch {
                failure.withLock { $0 = error.message }
                if token == nil, isRequired { throw error }
            }
            last.withLock { [token] in $0 = (token, stamp, .now) }
            return token
        }
    }
}

import ChunkCore
import OCISpec
import TestSupport

@testable import RegistryClient

/// A registry whose repository names say how it misbehaves. Every blob is the same 1,000,000 bytes. It prints one
/// line a request: method, path, Range and what is known of Authorization.
enum OddRegistry {
    static let size: UInt64 = 1_000_000
    static let content = (0..<Int(size)).map { UInt8(truncatingIfNeeded: $0 &* 7 &+ $0 >> 8) }

    static func start() throws -> PythonServer { try PythonServer.start(module: "odd_registry") }

    /// Requests of the log whose line contains `text`.
    static func count(_ server: PythonServer, _ text: String) -> Int {
        server.log.split(separator: "\n").filter { $0.contains(text) }.count
    }
}

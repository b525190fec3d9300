import ControlAPI
import Glibc
import LinuxSystem

/// Like `tolerating`, for work on a layer or an image that the gate may not have. Neither that nor a lost connection,
/// which `GateClient` reports, is counted.
@discardableResult
package nonisolated(nonsending) func toleratingAbsence<Value>(
    _ message: StaticString, _ body: nonisolated(nonsending) () async throws -> Value?
) async -> Value? {
    do { return try await body() } catch {
        if let known = error as? AgentError, known.errno == ENOENT || [.gateAway, .notFound].contains(known.code) {
            return nil
        }
        ToleratedErrors.note(message, error)
        return nil
    }
}

import ChunkCore
import ControlAPI
import Glibc

// The chunkgate of 0.5.0, which may still run during an upgrade, reserves nothing and so refuses nothing.
extension GateClient {
    /// Has the gate allocate the space of these blobs' absent chunks. Returns the bytes that have to be freed first:
    /// 0 if it is done, or `GateProtocol.exceedsDisk`.
    package func reserve(_ blobs: [ResidencyMap.Key]) async throws(AgentError) -> UInt64 {
        do throws(AgentError) {
            let events = try await call(.reserve(blobs)).events
            guard case .reply(_, let lacking, _) = events.last else { throw Self.unexpected(events) }
            return lacking
        } catch {
            guard error.errno == ENOSYS else { throw error }
            return 0
        }
    }

    package func requireReservations(_ areRequired: Bool) async throws(AgentError) {
        do throws(AgentError) { try await call(.requireReservations(areRequired), timeout: Self.quickCall) } catch {
            guard error.errno == ENOSYS else { throw error }
        }
    }
}

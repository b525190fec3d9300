import ChunkCore
import ControlAPI
import LinuxSystem

/// What the gate is told about images without reserved space. A value.
package struct ReservationPolicy: Equatable, Sendable {
    /// Whether chunksnap may take a stored image only if its space can be reserved.
    let areRequired: Bool
    /// The blobs that are read on demand, whose chunks must leave `minFreePercent` of the disk free.
    let exceptions: Set<Digest>
    let minFreePercent: Int

    package init(areRequired: Bool, exceptions: Set<Digest>, minFreePercent: Int) {
        self.areRequired = areRequired
        self.exceptions = exceptions
        self.minFreePercent = minFreePercent
    }
}

extension GateClient {
    /// Has the gate allocate the space of these blobs' absent chunks. Returns the bytes that have to be freed first:
    /// 0 if it is done, or `GateProtocol.exceedsDisk`.
    package func reserve(_ blobs: [ResidencyMap.Key]) async throws(AgentError) -> UInt64 {
        let events = try await call(.reserve(blobs)).events
        guard case .reply(_, let lacking, _) = events.last else { throw Self.unexpected(events) }
        return lacking
    }

    package func requireReservations(_ policy: ReservationPolicy) async throws {
        let texts = [policy.exceptions.map { $0.hex + "\n" }.joined(), "\(policy.minFreePercent)"]
        let files =
            policy.exceptions.isEmpty ? [] : try texts.map { try File.sealed(name: "exceptions", Array($0.utf8)) }
        try await call(.requireReservations(policy.areRequired), descriptors: files, timeout: Self.quickCall)
    }
}

import OCISpec
import RegistryClient

/// Takes the newer credentials of mounted volumes, for the reads that their models may still need. Thread-safe.
package struct BucketRenewal: Sendable {
    private let sessions: BucketSessions

    /// - Parameter endpoints: those that pods may use.
    package init(endpoints: [BucketEndpoint], environment: AWSEnvironment) {
        sessions = BucketSessions(allowed: endpoints, environment: environment)
    }

    /// Stores the requester's credentials if the store accepts them, so that bad ones displace no good ones.
    package func renew(for reference: Reference, _ client: RegistryClient) async throws(RegistryError) {
        let session: BucketSession = try await sessions.own(for: reference, client)
        if await sessions.isKept(session) { return }
        let prefix: String = session.name.prefix
        // As at the mount, since a policy may allow only this spelling of the prefix.
        _ = try await session.list(prefix: prefix.isEmpty ? "" : prefix + "/", isProbe: true)
        await sessions.keep(session)
    }
}

import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// Decides whose credentials a request may use, and at which endpoint: docs/internals/formats/buckets.md, "Access".
/// Thread-safe.
final class BucketSessions: Sendable {
    /// Time for which the node's own files and credential process are not asked again.
    private static let nodeLifetime: Duration = .seconds(30)
    private static let storedUser: String = "s3 "

    /// `s3.endpoints`.
    private let allowed: [BucketEndpoint]
    private let environment: AWSEnvironment
    private let node: Monitor<(profile: BucketProfile, end: ContinuousClock.Instant)?> = Monitor(nil)
    private let nodeReads: SingleFlight<Bool, BucketProfile> = SingleFlight()
    private let identities = WebIdentities()
    private let regions = BucketRegions()

    init(allowed: [BucketEndpoint], environment: AWSEnvironment) {
        (self.allowed, self.environment) = (allowed, environment)
    }

    /// The requester's own access, which is what a manifest needs.
    func own(for reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> BucketSession {
        let given: RequestCredentials = client.credentials(ofRequestFor: reference) ?? RequestCredentials()
        var profile: BucketProfile = given.bucket ?? BucketProfile()
        if !given.isExclusive, profile.isAnonymous {
            // The node's credentials are only for the node's endpoint.
            let own: BucketProfile = try await nodeProfile()
            if profile[.endpoint] == nil || endpoint(of: profile)?.description == endpoint(of: own)?.description {
                let region: String? = profile[.region] ?? own[.region]
                profile = own
                profile[.region] = region
            }
        }
        return try session(profile, reference, client, isExclusive: given.isExclusive)
    }

    /// Keeps the credentials of a request that the store has accepted, for later reads.
    func keep(_ session: BucketSession) async {
        guard let given: RequestCredentials = session.client.credentials(ofRequestFor: session.reference),
            given.bucket == session.profile || given.isExclusive,
            let text: [UInt8] = try? OCIJSON.encode(session.profile.variables)
        else { return }
        let user: String = Self.storedUser + (session.profile[.accessKeyID] ?? session.profile[.role] ?? "").prefix(200)
        await session.client.keep(
            .password(username: user, password: String(decoding: text, as: UTF8.self)), ofRequestFor: session.reference)
    }

    /// Runs a read with each set of credentials that it may use, until the store accepts one. If none is accepted, the first
    /// refusal is thrown.
    ///
    /// A read without a requester may use all. A request uses its own, and those of others only when its own have expired.
    /// - Parameter body: returns nil if the session's endpoint does not have the file.
    func reading<Value>(
        _ reference: Reference, _ client: RegistryClient, _ body: (BucketSession) async throws(RegistryError) -> Value?
    ) async throws(RegistryError) -> Value? {
        var first: RegistryError?
        func attempt(_ find: () async throws(RegistryError) -> BucketSession) async -> Value? {
            do throws(RegistryError) { return try await body(try await find()) } catch { first = first ?? error }
            return nil
        }
        let own: () async throws(RegistryError) -> BucketSession = { () throws(RegistryError) in
            try await self.own(for: reference, client)
        }
        let hasRequester: Bool = client.credentials(ofRequestFor: reference) != nil
        if hasRequester {
            if let value: Value = await attempt(own) { return value }
            guard let error: RegistryError = first else { return nil }
            guard error.fault == .expired else { throw error }
        }
        for case .password(_, let text) in await client.credentials(ofEarlierRequestsFor: reference) {
            guard let variables = try? OCIJSON.decode([String: String].self, from: Array(text.utf8)) else { continue }
            let value: Value? = await attempt { () throws(RegistryError) in
                try session(BucketProfile(variables: variables), reference, client, isExclusive: false)
            }
            if let value { return value }
            if let first, first.code == .cancelled || first.isOutage { throw first }
        }
        if !hasRequester, let value: Value = await attempt(own) { return value }
        if let first { throw first }
        return nil
    }

    private func nodeProfile() async throws(RegistryError) -> BucketProfile {
        if let known = node.withLock({ $0 }), .now < known.end { return known.profile }
        do {
            return try await nodeReads.run(true) { [environment, node] in
                let profile: BucketProfile = try await onOwnThread {
                    Result { () throws(RegistryError) in try environment.profile() }
                }.get()
                node.withLock { $0 = (profile, .now + Self.nodeLifetime) }
                return profile
            }
        } catch { throw RegistryError(caught: error) }
    }

    private func endpoint(of profile: BucketProfile) -> BucketEndpoint? {
        guard let text: String = profile[.endpoint] else { return allowed.first }
        return BucketEndpoint(text).map { $0.entry(in: allowed) ?? $0 }
    }

    private func session(
        _ profile: BucketProfile, _ reference: Reference, _ client: RegistryClient, isExclusive: Bool
    ) throws(RegistryError) -> BucketSession {
        if let problem: String = profile.problem { throw RegistryError(.configuration, problem) }
        guard let name = BucketName(reference), let endpoint: BucketEndpoint = endpoint(of: profile) else {
            throw RegistryError(.configuration, "\(reference.name) has no endpoint, since s3.endpoints is empty")
        }
        let hosts: [BucketEndpoint] = [endpoint, profile[.tokenService].flatMap { BucketEndpoint($0) }].compactMap {
            $0
        }
        if isExclusive, let other: BucketEndpoint = hosts.first(where: { $0.entry(in: allowed) == nil }) {
            throw RegistryError(
                .configuration, "volumes may not use \(other): the cluster's operator must add it to s3.endpoints")
        }
        return BucketSession(
            client: client, reference: reference, name: name, profile: profile, endpoint: endpoint,
            isExclusive: isExclusive, identities: identities, regions: regions)
    }
}

import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// Decides whose credentials a request may use, and at which endpoint. Thread-safe.
final class BucketSessions: Sendable {
    /// Time for which the node's own files and credential process are not asked again.
    private static let nodeLifetime: Duration = .seconds(30)
    private static let storedUser: String = "s3 "

    private let cluster: BucketLocation.Cluster
    private let environment: AWSEnvironment
    private let node: Monitor<(profile: BucketProfile, end: ContinuousClock.Instant)?> = Monitor(nil)
    private let nodeReads: SingleFlight<Bool, BucketProfile> = SingleFlight()
    private let identities = WebIdentities()
    private let regions = BucketRegions()

    init(allowed: [BucketEndpoint], environment: AWSEnvironment) {
        cluster = BucketLocation.Cluster(allowed: allowed, agent: BucketProfile(variables: environment.variables))
        self.environment = environment
    }

    /// The requester's own access, which is what a manifest needs.
    func own(for reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> BucketSession {
        let given: RequestCredentials = client.credentials(ofRequestFor: reference) ?? RequestCredentials()
        var profile: BucketProfile = given.bucket ?? BucketProfile()
        if !given.isExclusive, profile.isAnonymous {
            // The node's credentials are only for the node's endpoint.
            let own: BucketProfile = try await nodeProfile()
            let stores: [String?] = [profile, own].map { cluster.endpoint(of: $0)?.description }
            if profile[.endpoint] == nil || stores[0] == stores[1] {
                let given: BucketProfile = profile
                profile = own
                for field in [BucketProfile.Field.region, .usesFIPS, .usesDualStack] {
                    profile[field] = given[field] ?? own[field]
                }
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

    func isKept(_ session: BucketSession) async -> Bool {
        await stored(for: session.reference, session.client).contains(session.profile)
    }

    /// The most recently accepted first.
    private func stored(for reference: Reference, _ client: RegistryClient) async -> [BucketProfile] {
        await client.credentials(ofEarlierRequestsFor: reference).compactMap { credential in
            guard case .password(_, let text) = credential else { return nil }
            return (try? OCIJSON.decode([String: String].self, from: Array(text.utf8))).map(BucketProfile.init)
        }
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
        for profile in await stored(for: reference, client) {
            let value: Value? = await attempt { () throws(RegistryError) in
                try session(profile, reference, client, isExclusive: false)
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

    private func session(
        _ profile: BucketProfile, _ reference: Reference, _ client: RegistryClient, isExclusive: Bool
    ) throws(RegistryError) -> BucketSession {
        guard let name = BucketName(reference) else {
            throw RegistryError(.configuration, "\(reference.name) is not in a bucket")
        }
        return BucketSession(
            client: client, reference: reference, name: name, profile: profile,
            location: try BucketLocation(profile, in: cluster, isExclusive: isExclusive), isExclusive: isExclusive,
            identities: identities, regions: regions)
    }
}

import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec
import RegistryClient

/// Exchanges web identity tokens for temporary access keys, with STS's AssumeRoleWithWebIdentity. Thread-safe.
final class WebIdentities: Sendable {
    /// A session lasts an hour. One that ends earlier is renewed when the store refuses it.
    private static let lifetime: Duration = .seconds(50 * 60)
    private static let maxSessions: Int = 256

    private let sessions: Monitor<[BucketProfile: (key: AccessKey, end: ContinuousClock.Instant)]> = Monitor([:])
    private let exchanges: SingleFlight<BucketProfile, AccessKey> = SingleFlight()

    /// Nil for anonymous access.
    func key(for session: BucketSession) async throws(RegistryError) -> AccessKey? {
        let profile: BucketProfile = session.profile
        if let id: String = profile[.accessKeyID], let secret: String = profile[.secretAccessKey] {
            return AccessKey(id: id, secret: secret, sessionToken: profile[.sessionToken])
        }
        guard let role: String = profile[.role], let token: String = profile[.identityToken],
            let service: BucketEndpoint = session.location.tokenService
        else { return nil }
        if let known = sessions.withLock({ $0[profile] }), .now < known.end { return known.key }
        do {
            return try await exchanges.run(profile) { [sessions] in
                let key: AccessKey = try await Self.assume(role, with: token, at: service, session)
                sessions.withLock { sessions in
                    sessions = sessions.count < Self.maxSessions ? sessions.filter { .now < $0.value.end } : [:]
                    sessions[profile] = (key, .now + Self.lifetime)
                }
                return key
            }
        } catch { throw RegistryError(caught: error) }
    }

    /// Forgets a key that the store has refused.
    func discard(_ key: AccessKey?) { sessions.withLock { $0 = $0.filter { $0.value.key != key } } }

    private static func assume(
        _ role: String, with token: String, at service: BucketEndpoint, _ session: BucketSession
    ) async throws(RegistryError) -> AccessKey {
        let url = HTTPURL(root: service.origin)
        var refusal = StoreRefusal(.assumeRole, "the role " + OCISpecError.quote(role), at: service)
        refusal.secrets = [token]
        // As for S3, one entry in `registries` has the TLS settings of all regions.
        let isRegional: Bool = session.endpoint.isAWS && session.profile[.tokenService] == nil
        var call = try OriginCall(url, query: [], refusal, isRegional ? session.endpoint : service, session.reference)
        let form: RequestSigner.Fields = [
            ("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15"), ("RoleArn", role),
            ("RoleSessionName", session.profile[.sessionName] ?? "chunkd"), ("WebIdentityToken", token),
        ]
        (call.method, call.body, call.isExclusive) = (.post, Array(RequestSigner.query(form).utf8), session.isExclusive)
        call.headers = [("Content-Type", "application/x-www-form-urlencoded")]
        let answer = XMLText(try await session.client.document(call, limit: 64 << 10).body[...])
        guard let id: String = answer["AccessKeyId"], let secret: String = answer["SecretAccessKey"],
            let sessionToken: String = answer["SessionToken"],
            (id + sessionToken).utf8.allSatisfy({ (33..<127).contains($0) })
        else { throw RegistryError(.malformedResponse, "\(url.origin) has answered without valid credentials") }
        return AccessKey(id: id, secret: secret, sessionToken: sessionToken)
    }
}

extension RegistryError {
    /// For code that only throws this type or is cancelled, behind an interface without typed errors.
    init(caught error: any Error) { self = error as? RegistryError ?? .cancellation }
}

import Concurrency
import FoundationEssentials
import HTTPTransfer
import OCISpec
import Synchronization

/// A bearer token and its lifetime on the monotonic clock. Pure.
struct BearerToken: Sendable, Equatable {
    let value: String
    /// After this time a new token is fetched before use. If that fails, this one is still used.
    let renewAt: ContinuousClock.Instant
    let expiresAt: ContinuousClock.Instant

    /// Lifetime in seconds when the server gives none (distribution `spec/auth/token.md`: 60).
    static let defaultLifetime: Int64 = 60
    static let maxLifetime: Int64 = 86_400
    /// Limit of a token in bytes. It must fit into a request header of common servers (8 to 16 KiB).
    static let maxLength = 16_384

    /// Nil when the value cannot be sent in a header.
    init?(value: String, lifetimeSeconds: Int64?, now: ContinuousClock.Instant) {
        guard (1...Self.maxLength).contains(value.utf8.count), value.utf8.allSatisfy({ $0 > 32 && $0 < 127 }) else {
            return nil
        }
        let lifetime = min(max(lifetimeSeconds ?? Self.defaultLifetime, 1), Self.maxLifetime)
        self.value = value
        expiresAt = now + .seconds(lifetime)
        // The token is renewed early, by a quarter of a short lifetime or by 30 s. This is more than a request takes,
        // clock skew included.
        renewAt = expiresAt - min(.seconds(lifetime) / 4, .seconds(30))
    }
}

/// The key under which credentials and tokens are kept.
struct TokenKey: Hashable, Sendable {
    let endpoint: Endpoint
    /// Sorted.
    let scopes: [String]
    /// The credentials that `CredentialFallback` has chosen; nil for the configured ones.
    var chosen: Login?

    /// The key to look for the login. If a blob is mounted from one repository into another, the key names the
    /// repository that is written to.
    var login: Logins.Key {
        let parts = (scopes.first { $0.hasSuffix(",push") } ?? scopes.first)?.split(separator: ":") ?? []
        return Logins.Key(
            registry: endpoint.key, repository: parts.count == 3 ? String(parts[1]) : "",
            routedFrom: endpoint.route?.registry, usesConfigured: endpoint.mayHaveLogin)
    }
}

/// Answers challenges, and keeps the scheme of each endpoint and a token for each scope.
///
/// Safe from any thread. There is one token request at a time per endpoint and scope. All calls that need the token
/// wait for it.
final class Authenticator: Sendable {
    private enum Scheme {
        case basic
        case bearer(realm: String, service: String?)
    }

    private struct State {
        var schemes: [Endpoint: Scheme] = [:]
        var tokens: [TokenKey: BearerToken] = [:]
    }

    /// Limit of kept tokens. An agent with 100 images uses about 100.
    private static let maxTokens = 1024

    private let state = Mutex(State())
    private let requests: SingleFlight<TokenKey, BearerToken> = SingleFlight()
    private let store: CredentialStore
    private let logins: Logins

    init(configuration: RegistryConfiguration) {
        store = CredentialStore(configuration: configuration)
        logins = Logins(store)
    }

    /// Performs a token request.
    typealias Fetch = @Sendable (TokenRequest) async -> Result<BearerToken, RegistryError>

    /// The Authorization value to send before the endpoint asks for it; nil until the endpoint's scheme is known.
    func known(_ key: TokenKey, fetch: @escaping Fetch) async throws(RegistryError) -> String? {
        let (scheme, token) = state.withLock { ($0.schemes[key.endpoint], $0.tokens[key]) }
        switch scheme {
        case nil: return nil
        case .basic: return try await self.login(key)?.basic
        case .bearer(let realm, let service):
            let now = ContinuousClock.now
            if let token, now < token.renewAt { return "Bearer " + token.value }
            do throws(RegistryError) {
                return "Bearer " + (try await newToken(key, realm: realm, service: service, fetch: fetch)).value
            } catch {
                // The old token is valid until it expires.
                if let token, ContinuousClock.now < token.expiresAt { return "Bearer " + token.value }
                // The registry may use another token server by now, or none. Its next answer tells.
                guard error.code != .cancelled, error.code != .unauthorized, error.code != .credentials else {
                    throw error
                }
                forget(key.endpoint)
                return nil
            }
        }
    }

    /// The Authorization value that answers a 401. `rejected` is the value that was sent and refused, so another one is
    /// looked for.
    func answer(
        _ challenges: [AuthChallenge], _ key: TokenKey, rejected: String?, fetch: @escaping Fetch
    ) async throws(RegistryError) -> String {
        // A login may have been written a moment ago.
        logins.checkFilesAgain(key.login)
        for challenge in challenges {
            switch challenge {
            case .bearer(let realm, let service, _, _):
                let kept = state.withLock { state -> BearerToken? in
                    state.schemes[key.endpoint] = .bearer(realm: realm, service: service)
                    // Another call may have renewed the token since.
                    guard let token = state.tokens[key], "Bearer " + token.value != rejected else {
                        state.tokens[key] = nil
                        return nil
                    }
                    return token
                }
                if let kept { return "Bearer " + kept.value }
                do throws(RegistryError) {
                    return "Bearer " + (try await newToken(key, realm: realm, service: service, fetch: fetch)).value
                } catch {
                    forget(key.endpoint)
                    throw error
                }
            case .basic:
                var login = try await self.login(key)
                // The login may have changed since it was read.
                if rejected != nil, login?.basic == rejected {
                    login = try await self.login(key, isRefused: true)
                }
                guard let login, let value = login.basic else { continue }
                guard value != rejected else { throw refuse(login, key) }
                state.withLock { $0.schemes[key.endpoint] = .basic }
                return value
            }
        }
        throw RegistryError(
            .unauthorized,
            "\(key.endpoint.key) requires credentials, but none are configured for it: docs/use/registries.md",
            status: 401)
    }

    /// The Authorization value that replaces a password after a 403; nil when there is no other one. ECR reports an
    /// expired password by a 403 without a challenge.
    func renewed(after rejected: String, _ key: TokenKey) async -> String? {
        guard let value = try? await login(key, isRefused: true)?.basic, value != rejected else { return nil }
        return value
    }

    /// Whether the endpoint has accepted the configured credentials before.
    func hasAccepted(_ key: TokenKey) -> Bool { key.chosen == nil && logins.hasAccepted(key.login) }

    private func login(_ key: TokenKey, isRefused: Bool = false) async throws(RegistryError) -> Login? {
        if let chosen = key.chosen { return chosen }
        return try await logins.login(key.login, isRefused: isRefused)
    }

    /// `CredentialFallback` keeps the history of chosen credentials, per repository.
    private func accept(_ login: Login, _ key: TokenKey) { if key.chosen == nil { logins.accept(login, key.login) } }

    private func refuse(_ login: Login, _ key: TokenKey) -> RegistryError {
        guard key.chosen != nil else { return logins.refuse(login, key.login) }
        return RegistryError(.unauthorized, "\(key.endpoint.key) rejects the credentials", status: 401)
    }

    /// Forgets the endpoint's authentication scheme, so that the next call asks for it again.
    private func forget(_ endpoint: Endpoint) { state.withLock { $0.schemes[endpoint] = nil } }

    /// Notes that the answer to a challenge was refused as well. If the answer was a login, returns the error, and the
    /// login is not used again for a while. If it was a token made for a login, returns nil: the login is valid but
    /// does not permit the request.
    func refused(_ authorization: String?, _ key: TokenKey) async throws(RegistryError) -> RegistryError? {
        guard let authorization, let login = try await self.login(key),
            authorization == login.basic || authorization == login.bearer
        else { return nil }
        return refuse(login, key)
    }

    /// Notes that a request was accepted. A new password may never meet a challenge, since it is sent unasked.
    func accepted(_ authorization: String?, _ key: TokenKey) {
        guard let authorization, let login = logins.latest(key.login), authorization == login.basic else { return }
        accept(login, key)
    }

    func isChallenged(by endpoint: Endpoint) -> Bool { state.withLock { $0.schemes[endpoint] != nil } }

    /// Whether an endpoint has asked for authentication, and the login that is configured for it.
    func shown(_ key: TokenKey) async throws(RegistryError) -> (isAsked: Bool, login: Login?) {
        (isChallenged(by: key.endpoint), try await self.login(key))
    }

    /// Whether no credential is configured for a repository at an endpoint; false when that cannot be read. Blocks.
    func hasNone(_ endpoint: Endpoint, _ repository: String) -> Bool {
        do throws(RegistryError) {
            return try store.login(for: endpoint.key, repository: endpoint.repository(repository)) == nil
        } catch { return false }
    }

    /// Joins the running token request for the key, or starts one.
    private func newToken(
        _ key: TokenKey, realm: String, service: String?, fetch: @escaping Fetch
    ) async throws(RegistryError) -> BearerToken {
        try await requests.begin(key) { try await self.requestToken(key, realm: realm, service: service, fetch: fetch) }
            .flight.finish()
    }

    private func requestToken(
        _ key: TokenKey, realm: String, service: String?, fetch: Fetch
    ) async throws(RegistryError) -> BearerToken {
        var login = try await self.login(key)
        var result = await self.token(key, realm, service, login, fetch)
        // The password may have changed since it was read.
        if Self.isRefusal(result), let old = login {
            let current: Login = try await self.login(key, isRefused: true) ?? old
            if current != old { result = await self.token(key, realm, service, current, fetch) }
            if Self.isRefusal(result) { throw refuse(current, key) }
            login = current
        }
        let token: BearerToken = try result.get()
        if let login { accept(login, key) }
        state.withLock { state in
            if state.tokens.count >= Self.maxTokens {
                state.tokens = state.tokens.filter { $0.value.expiresAt > .now }
                if state.tokens.count >= Self.maxTokens { state.tokens = [:] }
            }
            state.tokens[key] = token
        }
        return token
    }

    /// Whether a token server refused the login. It does so by a 401; a 403 means that a valid login does not permit
    /// the request.
    private static func isRefusal(_ result: Result<BearerToken, RegistryError>) -> Bool {
        if case .failure(let error) = result { error.status == 401 } else { false }
    }

    private func token(
        _ key: TokenKey, _ realm: String, _ service: String?, _ login: Login?, _ fetch: Fetch
    ) async -> Result<BearerToken, RegistryError> {
        if case .bearer(let ready) = login?.credential {
            let token = BearerToken(value: ready, lifetimeSeconds: BearerToken.maxLifetime, now: .now)
            return token.map { .success($0) }
                ?? .failure(RegistryError(.credentials, "the bearer token of \(key.endpoint.key) is malformed"))
        }
        do throws(RegistryError) {
            return await fetch(
                try TokenRequest(
                    key, realm: realm, service: service, credential: login?.credential,
                    host: store.configuration.host(key.endpoint.key), hosts: store.configuration.hosts,
                    followsContainerd: login?.isFromKubelet == true && key.endpoint.route != nil))
        } catch { return .failure(error) }
    }
}

/// One request to a token server, checked against the realm rule (distribution `spec/auth/token.md`, `oauth.md`).
struct TokenRequest: Sendable {
    let endpoint: Endpoint
    /// The chain from the registry to the token server. The server's address is checked like that of a redirect.
    let chain: RedirectPolicy
    let method: TransferRequest.Method
    let headers: [(name: String, value: String)]
    let body: TransferRequest.Body

    /// The realm is foreign input: credentials go only to the registry's own host or to a configured token server, and
    /// over http only when the registry itself is plain http or the server is configured so. With `followsContainerd`
    /// they go to any server that the registry names, as they did during the pull.
    init(
        _ key: TokenKey, realm: String, service: String?, credential: RegistryCredential?, host: HostConfiguration,
        hosts: [String: HostConfiguration], followsContainerd: Bool = false
    ) throws(RegistryError) {
        endpoint = key.endpoint
        let url: HTTPURL
        do throws(OCISpecError) {
            url = try HTTPURL(realm)
        } catch {
            throw RegistryError(.realmRefused, "token realm of \(key.endpoint.key): \(error.message)")
        }
        let authority = url.origin.authority
        let isPlainAllowed = key.endpoint.origin.scheme == .http || hosts[authority]?.usesPlainHTTP == true
        guard url.origin.scheme == .https || isPlainAllowed else {
            throw RegistryError(.realmRefused, "token realm \(url.redacted) of \(key.endpoint.key) is not https")
        }
        let isTrusted =
            url.origin.host == key.endpoint.origin.host
            || host.tokenServers.contains { $0.lowercased() == authority || $0.lowercased() == url.origin.host }
        let isKnown: Bool = Self.isUsualServer(url.origin, of: key.endpoint.origin)
        guard credential == nil || isTrusted || isKnown || followsContainerd else {
            throw RegistryError(
                .realmRefused,
                "\(key.endpoint.key) refers to the token server \(authority), which is not among its configured "
                    + "token servers: credentials are not sent there. To allow it, add it to "
                    + "registries.\(key.endpoint.key).tokenServers")
        }
        var query: [(String, String)] = []
        if let service { query.append(("service", service)) }
        for scope in key.scopes { query.append(("scope", scope)) }
        let encode: ([(String, String)]) -> String = { pairs in
            pairs.map { $0 + "=" + HTTPURL.encodeQueryValue($1) }.joined(separator: "&")
        }
        if case .identityToken(let token) = credential {
            var form = query.filter { $0.0 != "scope" }
            form.append(("scope", key.scopes.joined(separator: " ")))
            form += [("grant_type", "refresh_token"), ("client_id", "chunkd"), ("refresh_token", token)]
            chain = try Self.chain(key.endpoint, to: url, isTrusted: isTrusted)
            method = .post
            headers = [("Content-Type", "application/x-www-form-urlencoded")]
            body = .bytes(Array(encode(form).utf8))
            return
        }
        var headers: [(name: String, value: String)] = []
        if case .password(let username, let password) = credential {
            query.append(("account", username))
            headers.append(("Authorization", "Basic " + Data((username + ":" + password).utf8).base64EncodedString()))
        }
        let separator = url.target.contains("?") ? "&" : "?"
        let target = url.target + (query.isEmpty ? "" : separator + encode(query))
        guard let full = HTTPURL(origin: url.origin, target: target) else {
            throw RegistryError(.realmRefused, "token realm \(url.redacted) cannot take a query")
        }
        chain = try Self.chain(key.endpoint, to: full, isTrusted: isTrusted)
        method = .get
        self.headers = headers
        body = .none
    }

    /// Whether a token server is where a well-known product puts it. GitLab serves `registry.DOMAIN` and issues tokens
    /// at `DOMAIN` or `gitlab.DOMAIN`. Unlike a configured server, such a one has its address checked.
    private static func isUsualServer(_ server: HTTPURL.Origin, of registry: HTTPURL.Origin) -> Bool {
        let prefix: String = "registry."
        let domain: String = String(registry.host.dropFirst(prefix.count))
        guard server.scheme == .https, registry.scheme == .https, registry.host.hasPrefix(prefix), domain.contains(".")
        else { return false }
        return [domain, "gitlab." + domain].contains(server.host)
            || (domain, server.host) == ("digitalocean.com", "api.digitalocean.com")
    }

    private static func chain(
        _ endpoint: Endpoint, to url: HTTPURL, isTrusted: Bool
    ) throws(RegistryError) -> RedirectPolicy {
        // A configured server, or the registry's own host, may have any address.
        if isTrusted { return RedirectPolicy(start: url, endpoint: url.origin) }
        var chain = RedirectPolicy(endpoint: endpoint.origin)
        do throws(RegistryError) {
            try chain.follow(url.description)
        } catch {
            throw RegistryError(.realmRefused, "token realm of \(endpoint.key): \(error.message)")
        }
        return chain
    }
}

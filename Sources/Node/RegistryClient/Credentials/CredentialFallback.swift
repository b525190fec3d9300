import HTTPTransfer
import LinuxSystem
import OCISpec

/// Performs one call with each available credential until the endpoint accepts one: those of requests and of
/// containerd's pulls, then the node's configured ones or none, then those of the kubelet's plugins.
struct CredentialFallback {
    private typealias Outcome = Result<CallResult, CallFailure>

    private let client: RegistryClient
    private let call: RegistryCall
    private let sink: TransferSink
    /// The image's `HOST[:PORT]/REPOSITORY`, which differs from the endpoint's at a mirror.
    private let repository: String
    private let requested: [RegistryCredential]
    private var tried: Set<RegistryCredential?> = []
    /// The refusal of the configured credentials, which is reported when nothing else is available.
    private var refusal: Outcome?

    /// Nil for a call that may only use configured credentials: a push, a call for another process, or one to a mirror
    /// that containerd does not know.
    init?(_ client: RegistryClient, _ call: RegistryCall, requested: [RegistryCredential], sink: TransferSink) {
        let configuration: RegistryConfiguration = client.configuration
        let endpoint: Endpoint = call.endpoint
        guard configuration.hasKubeletCredentials || !requested.isEmpty, configuration.actsForNode,
            call.isAuthenticated,
            call.scopes.count == 1, call.scopes[0].hasSuffix(":pull"), let name = call.imageName,
            endpoint.route != nil || !endpoint.isMirror && endpoint.mayHaveLogin
        else { return nil }
        self.client = client
        self.call = call
        self.sink = sink
        self.requested = requested
        repository = name
    }

    mutating func perform() async throws(CallFailure) -> CallResult {
        let configuration: RegistryConfiguration = client.configuration
        let pulled: [RegistryCredential] =
            requested + (await configuration.pullCredentials?.credentials(for: repository) ?? [])
        if let outcome = await attempt(pulled + [nil], if: .usable) { return try outcome.get() }
        var provided: [RegistryCredential]?
        // The second round gets new credentials from a plugin whose cached ones have expired.
        for _ in 0..<2 {
            provided = await configuration.providers?.credentials(for: repository)
            if let outcome = await attempt(provided ?? [], if: .usable) { return try outcome.get() }
        }
        if let outcome = await attempt(pulled + (provided ?? []), if: .demoted) { return try outcome.get() }
        // `Logins` protects configured credentials from being repeated.
        if !tried.contains(nil), let outcome = await attempt(nil) { return try outcome.get() }
        if let refusal, pulled.isEmpty, provided == nil { return try refusal.get() }
        throw client.failure(call, await error(pulled: pulled, provided: provided))
    }

    private func key(_ credential: RegistryCredential?) -> CredentialHistory.Key {
        CredentialHistory.Key(endpoint: call.endpoint.key, repository: repository, credential: credential)
    }

    /// The first outcome that is not a refusal.
    private mutating func attempt(
        _ credentials: [RegistryCredential?], if standing: CredentialHistory.Standing
    ) async -> Outcome? {
        for credential in credentials where !tried.contains(credential) {
            let key: CredentialHistory.Key = key(credential)
            guard client.history.withLock({ $0.standing(of: key, now: .now) }) == standing else { continue }
            if let outcome = await attempt(credential) { return outcome }
        }
        return nil
    }

    /// The outcome with one credential; nil when it is refused.
    private mutating func attempt(_ credential: RegistryCredential?) async -> Outcome? {
        tried.insert(credential)
        let key: CredentialHistory.Key = key(credential)
        let login: Login? = credential.map { Login(credential: $0, place: "the kubelet", isFromKubelet: true) }
        let outcome: Outcome
        let status: Int?
        do throws(CallFailure) {
            let result: CallResult = try await client.perform(call, as: login, sink: sink)
            // The answer of a redirect's target says nothing about the credentials.
            guard [401, 403].contains(result.status), result.url.origin == call.endpoint.origin else {
                client.history.withLock { $0.accept(key) }
                return .success(result)
            }
            (outcome, status) = (.success(result), result.status)
        } catch {
            guard [.unauthorized, .realmRefused, .credentials].contains(error.error.code),
                error.origin == call.endpoint.origin
            else {
                return .failure(error)
            }
            (outcome, status) = (.failure(error), error.error.status)
        }
        let workedBefore: Bool = client.history.withLock { $0.refuse(key, isForbidden: status == 403, now: .now) }
        if let credential {
            await client.configuration.providers?.noteRefusal(
                of: credential, for: repository, workedBefore: workedBefore)
        } else {
            refusal = outcome
        }
        return nil
    }

    private func error(pulled: [RegistryCredential], provided: [RegistryCredential]?) async -> RegistryError {
        var reasons: [String] = [
            "\(call.endpoint.key) rejects all credentials for \(repository): \(pulled.count) from pulls, "
                + "\(provided?.count ?? 0) from credential providers"
        ]
        if provided != nil { reasons += await client.configuration.providers?.problems() ?? [] }
        if case .failure(let failure)? = refusal, failure.error.code != .unauthorized {
            reasons.append(failure.error.message)
        }
        var error: RegistryError = RegistryError(
            .unauthorized, reasons.joined(separator: "; ") + ". See docs/use/registries.md", status: 401)
        let keys: [CredentialHistory.Key] = pulled.map(key)
        error.mayPass = provided != nil || client.history.withLock { history in !keys.allSatisfy(history.isExhausted) }
        return error
    }
}

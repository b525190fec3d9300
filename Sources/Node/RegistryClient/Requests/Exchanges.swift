import HTTPTransfer
import LinuxSystem
import OCISpec

/// One request to an endpoint, before authentication, redirects and retries.
struct RegistryCall: Sendable {
    var method = TransferRequest.Method.get
    let endpoint: Endpoint
    /// The URL to which the request is sent first, and the rules for redirects from there.
    var chain: RedirectPolicy
    var headers: [(name: String, value: String)] = []
    var body = TransferRequest.Body.none
    var range: Range<UInt64>?
    /// The scopes that a token for the request must have, sorted.
    var scopes: [String]
    let operation: RegistryEvent.Operation
    var priority = TransferPriority.onDemand
    var bufferSize = TransferRequest.BufferSize.document
    var total: Duration? = RegistryCall.documentTime
    /// Replaces the configured time until the first byte of the response.
    var firstByte: Duration?
    /// The key under which the redirect of this blob is remembered and reused.
    var redirectKey: RedirectCache.Key?
    /// False if the endpoint itself must be asked. Its redirect is still remembered.
    var reusesRedirect: Bool = true
    var control: TransferControl?
    /// Whether to make a new connection, since an idle one was silent.
    var usesNewConnection = false
    /// False for token requests: no Authorization is added, and a 401 or a redirect is returned as a result.
    var isAuthenticated = true
    /// Set for a request to the Hub, which takes a ready token and has no challenges.
    var hub: HubAccess?
    /// Set for a request of another origin, which is complete as it is.
    var other: OriginCall?
    /// Whether only the target of a redirect gets the range. The Hub may sign a URL for the range that it was asked for.
    var resolvesWhole: Bool = false
    /// Whether a redirect that describes a file of the Hub is the result.
    var endsAtLink: Bool = false

    var url: HTTPURL { chain.current }

    /// The repository that the request is for.
    var repository: String? {
        scopes.first.map { $0.split(separator: ":") }.flatMap { $0.count == 3 ? String($0[1]) : nil }
    }

    /// The image's `HOST[:PORT]/REPOSITORY`, which differs from the endpoint's at one of containerd's mirrors.
    var imageName: String? { repository.map { (endpoint.route?.registry ?? endpoint.key) + "/" + $0 } }

    /// The blob of a range request, for the health of its repository. Nil at a mirror, which is not needed.
    var blob: String? { operation == .range && !endpoint.isMirror ? url.target : nil }

    /// How long a request for a document may take in all.
    static let documentTime = Duration.seconds(60)
}

extension TransferTimeouts {
    /// Shortens the time limits for a mirror, since a reader waits and the registry can be asked instead.
    fileprivate mutating func beImpatient() {
        connect = min(connect, .seconds(2))
        firstByte = min(firstByte, .seconds(3))
        (progressWindow, progressBytes) = (min(progressWindow, .seconds(3)), max(progressBytes, 192 << 10))
    }
}

/// A host, or one repository there.
struct HealthKey: Hashable {
    let origin: HTTPURL.Origin
    let repository: String?
}

/// The error of a failed call, and the facts that the retry loop needs.
struct CallFailure: Error {
    let error: RegistryError
    /// The host that failed: a registry, or the target of its redirect.
    let origin: HTTPURL.Origin
    let isRetriable: Bool
}

/// The result of a call.
struct CallResult: Sendable {
    let result: TransferResult
    /// The URL that answered.
    let url: HTTPURL
    let exchanges: Int
    /// Whether the URL was a remembered redirect.
    var isRemembered: Bool = false

    var status: Int { result.head.status }
}

extension RegistryClient {
    /// Limit of bytes that are read from an error response for its message.
    private static var maxErrorBody: Int { 16_384 }
    /// Limit of exchanges per call: 5 redirects, twice because a remembered redirect may have expired, and the
    /// answers to two challenges.
    private static var maxExchanges: Int { 2 * (RedirectPolicy.maxHops + 1) + 2 }

    /// Performs a call: authenticates, follows redirects, starts again at the registry when a remembered redirect has
    /// expired. `sink` gets only the final response. Statuses of 429 and 5xx, and failures of the transfer, are
    /// retriable failures; other statuses are results.
    func perform(_ call: RegistryCall, sink: TransferSink) async throws(CallFailure) -> CallResult {
        do throws(CallFailure) {
            if let access = call.hub { return try await perform(call, at: access, sink: sink) }
            if call.other != nil { return try await perform(call, as: nil, sink: sink) }
            let requested: [RegistryCredential] = await requestCredentials(for: call)
            guard var fallback = CredentialFallback(self, call, requested: requested, sink: sink) else {
                return try await perform(call, as: nil, sink: sink)
            }
            return try await fallback.perform()
        } catch {
            throw CallFailure(
                error: configuration.namingUnusableFiles(error.error, of: call), origin: error.origin,
                isRetriable: error.isRetriable)
        }
    }

    /// Performs a call with one choice of credentials; nil for the configured ones.
    func perform(_ call: RegistryCall, as login: Login?, sink: TransferSink) async throws(CallFailure) -> CallResult {
        var chain = call.chain
        var isRemembered = false
        var renewal: RedirectRenewal? = RedirectRenewal(self, call)
        defer { renewal?.end() }
        await renewal?.waitForOthers()
        if call.reusesRedirect, let key = call.redirectKey, let known = redirects.withLock({ $0.find(key) }) {
            (chain, isRemembered) = (known, true)
        }
        let tokenKey = TokenKey(endpoint: call.endpoint, scopes: call.scopes, chosen: login)
        var authorization = try await authorization(call, chain, tokenKey)
        var hasAnswered = false
        // The last other host whose challenge was answered.
        var challenger: HTTPURL.Origin?
        func restart() async throws(CallFailure) {
            (chain, isRemembered) = (call.chain, false)
            authorization = try await self.authorization(call, chain, tokenKey)
        }
        for exchange in 1...Self.maxExchanges {
            let result: TransferResult
            do throws(CallFailure) {
                if call.resolvesWhole, call.range != nil, chain.current.origin == call.endpoint.origin,
                    !hub.servesFiles(call.endpoint.origin)
                {
                    guard let answer = try await resolveWhole(call, chain, authorization, sink) else { continue }
                    result = answer
                } else {
                    result = try await send(
                        call, chain, authorization, isRemembered ? sink : remembering(chain, call, sink))
                }
            } catch {
                guard error.error.code != .cancelled, let key = call.redirectKey else { throw error }
                redirects.withLock { [isRemembered] in $0.noteFailure(key, wasRemembered: isRemembered) }
                // The registry may redirect to another host now. Other failures get there with their retry.
                let isUnusable: Bool =
                    error.error.code == .circuitOpen || [.certificate, .addressRefused].contains(error.error.transfer)
                guard isRemembered, isUnusable else { throw error }
                try await restart()
                continue
            }
            try refuseLogin(call, result)
            let done = CallResult(result: result, url: chain.current, exchanges: exchange, isRemembered: isRemembered)
            switch result.head.status {
            case 300..<500 where isRemembered:
                // A signed URL has expired, and its host refuses it or redirects to a login page.
                if let renewed = await renewal?.replace(done.url) {
                    chain = renewed
                    authorization = try await self.authorization(call, chain, tokenKey)
                    continue
                }
                if let key = call.redirectKey { redirects.withLock { $0.noteRefusal(of: done.url, for: key) } }
                try await restart()
            case 401 where call.hub != nil: return done
            case 401 where !chain.keepsCredentials && call.isAuthenticated:
                let challenges: [AuthChallenge] = AuthChallenge.parse(result.head.values("WWW-Authenticate"))
                guard !challenges.isEmpty else { return done }
                let isRepeated: Bool = challenger == chain.current.origin
                let answer: String? = try await answerRedirected(
                    challenges, call, at: chain.current, rejected: authorization, isRepeated: isRepeated)
                guard let answer else { return done }
                (authorization, challenger) = (answer, chain.current.origin)
            case 401 where chain.keepsCredentials && call.isAuthenticated:
                guard !hasAnswered else {
                    let refused = try await asFailure(call) { () throws(RegistryError) in
                        try await authenticator.refused(authorization, tokenKey)
                    }
                    if let refused { throw failure(call, refused) }
                    return done
                }
                let challenges = AuthChallenge.parse(result.head.values("WWW-Authenticate"))
                let rejected = authorization
                authorization = try await asFailure(call) { () throws(RegistryError) in
                    try await authenticator.answer(challenges, tokenKey, rejected: rejected, fetch: fetchToken)
                }
                hasAnswered = true
            case 403 where chain.keepsCredentials && !hasAnswered && authorization?.hasPrefix("Basic ") == true:
                guard let renewed = await authenticator.renewed(after: authorization ?? "", tokenKey) else {
                    // Reads wait for the password to be replaced, as after a 401.
                    guard call.operation == .range, authenticator.hasAccepted(tokenKey) else { return done }
                    var error: RegistryError = statusError(call, done)
                    error.mayPass = true
                    throw failure(call, error)
                }
                (authorization, hasAnswered) = (renewed, true)
            case 300..<400
            where call.endsAtLink
                && ["X-Linked-Size", "X-Linked-ETag"].contains(where: { result.head.first($0) != nil }):
                return done
            case 301, 302, 303, 307, 308:
                // Only 307 and 308 keep the method and the body (RFC 9110 section 15.4).
                guard call.isAuthenticated, call.method == .get || call.method == .head || done.status >= 307 else {
                    return done
                }
                guard let location = result.head.first("Location") else {
                    throw failure(
                        call, RegistryError(.malformedResponse, "\(chain.current.origin): redirect without Location"))
                }
                try await asFailure(call) { () throws(RegistryError) in try chain.follow(location) }
                if !chain.keepsCredentials {
                    if call.resolvesWhole { hub.note(call.endpoint.origin, servesFiles: false) }
                    // The endpoint redirects only a request that it accepts.
                    if done.url.origin == call.endpoint.origin { authenticator.accepted(authorization, tokenKey) }
                    authorization = try await self.authorization(call, chain, tokenKey)
                }
            default:
                if chain.keepsCredentials, done.status < 400 { authenticator.accepted(authorization, tokenKey) }
                return done
            }
        }
        throw failure(
            call, RegistryError(.redirectRefused, "\(call.endpoint.origin): too many exchanges for one request"))
    }

    /// Asks for a file without its range. Nil if the endpoint serves the file itself, and so needs the range after all.
    private func resolveWhole(
        _ call: RegistryCall, _ chain: RedirectPolicy, _ authorization: String?, _ sink: TransferSink
    ) async throws(CallFailure) -> TransferResult? {
        var whole: RegistryCall = call
        whole.range = nil
        let headOnly = TransferSink(head: { $0.status < 300 ? .stop : sink.head($0) }, body: sink.body)
        let result: TransferResult = try await send(whole, chain, authorization, headOnly)
        guard result.head.status < 300 else { return result }
        hub.note(call.endpoint.origin, servesFiles: true)
        return nil
    }

    /// A sink that remembers where a blob was found as soon as the response begins, so that parallel ranges can go
    /// there directly.
    private func remembering(_ chain: RedirectPolicy, _ call: RegistryCall, _ sink: TransferSink) -> TransferSink {
        guard let key = call.redirectKey else { return sink }
        return TransferSink(
            head: { [self] head in
                if (200..<300).contains(head.status) {
                    redirects.withLock { chain.current == call.url ? $0.remove(key) : $0.store(chain, for: key) }
                    RedirectRenewal(self, call)?.noteAnswer()
                }
                return sink.head(head)
            }, body: sink.body)
    }

    /// The Authorization value to send to the chain's current host before it asks for one; nil when there is none.
    private func authorization(
        _ call: RegistryCall, _ chain: RedirectPolicy, _ key: TokenKey
    ) async throws(CallFailure) -> String? {
        guard call.isAuthenticated else { return nil }
        if let hub = call.hub { return chain.keepsCredentials ? hub.token.map { "Bearer " + $0.value } : nil }
        guard chain.keepsCredentials else {
            // An object store refuses a signed URL that comes with an Authorization header.
            guard RegistryCall.repository(in: chain.current) != nil else { return nil }
            return try? await authenticator.known(
                configuration.tokenKey(at: chain.current, after: call), fetch: fetchToken)
        }
        return try await asFailure(call) { () throws(RegistryError) in
            try await authenticator.known(key, fetch: fetchToken)
        }
    }

    /// Answers the challenge of a host to which the call was redirected. Nil when it has refused an answer already.
    private func answerRedirected(
        _ challenges: [AuthChallenge], _ call: RegistryCall, at url: HTTPURL, rejected: String?, isRepeated: Bool
    ) async throws(CallFailure) -> String? {
        let key: TokenKey = configuration.tokenKey(at: url, after: call)
        do throws(RegistryError) {
            if isRepeated {
                if let refusal = try await authenticator.refused(rejected, key) { throw refusal }
                return nil
            }
            return try await authenticator.answer(challenges, key, rejected: rejected, fetch: fetchToken)
        } catch {
            let refusal: RegistryError = RegistryError(
                .unauthorized,
                "\(call.endpoint.key) redirects to \(key.endpoint.key), which requires credentials. They are never sent "
                    + "after a redirect: name that registry in the image reference, or as a mirror", status: 401)
            throw CallFailure(
                error: error.code == .unauthorized ? refusal : error, origin: url.origin, isRetriable: false)
        }
    }

    /// Makes one exchange, counts it in the host's health and reports it to the observer.
    private func send(
        _ call: RegistryCall, _ chain: RedirectPolicy, _ authorization: String?, _ sink: TransferSink
    ) async throws(CallFailure) -> TransferResult {
        let origin = chain.current.origin
        try admit(call, origin, nil)
        if let repository = call.repository { try admit(call, origin, repository) }
        var headers = call.headers + [("User-Agent", configuration.userAgent), ("Accept-Encoding", "identity")]
        if let authorization { headers.append(("Authorization", authorization)) }
        if origin == call.endpoint.origin, let configured = call.endpoint.route?.headers {
            let added: [(name: String, value: String)] = configured.flatMap { name, values in values.map { (name, $0) }
            }
            // As in containerd, an answer to a challenge replaces a configured Authorization.
            headers += added.filter { authorization == nil || $0.name.lowercased() != "authorization" }
        }
        var timeouts = configuration.timeouts
        timeouts.total = call.total
        // One of containerd's hosts may be the only source that is reachable.
        if call.endpoint.isMirror, call.endpoint.route == nil { timeouts.beImpatient() }
        if let firstByte = call.firstByte { timeouts.firstByte = firstByte }
        let (security, settingsKey) = await self.security(for: origin, in: call)
        var request = TransferRequest(
            call.method, url: chain.current.description, headers: headers, body: call.body, range: call.range,
            priority: call.priority,
            security: security,
            proxy: configuration.proxy.proxy(forHTTPS: origin.scheme == .https, host: origin.host, port: origin.port),
            timeouts: timeouts, addressPolicy: addressPolicy(chain, from: call.endpoint), bufferSize: call.bufferSize)
        let refusalAdvice: String = try screen(&request, call, chain)
        request.usesNewConnection = call.usesNewConnection
        request.requester = call.imageName ?? ""
        let silence: SilenceClock? = SilenceClock.current
        if let silence { request.onQueued = { silence.note(queued: $0 ? 1 : -1) } }
        silence?.note(exchanges: 1)
        defer { silence?.note(exchanges: -1) }
        let filtered = TransferSink(
            head: { head in
                switch head.status {
                case 300..<400, 401, 429, 500...: .collect(limit: Self.maxErrorBody, truncating: true)
                default: sink.head(head)
                }
            }, body: sink.body)
        let started = ContinuousClock.now
        let result: TransferResult
        do throws(TransferError) {
            result = try await transfers.perform(request, control: call.control, sink: filtered)
        } catch {
            note(call, origin, error.reason, error.bytesDelivered, ContinuousClock.now - started)
            // Errors of the sink or of this client say nothing about the host. Where containerd's order is kept, an open
            // circuit ends the request, so the failures after which the next host is asked do not count.
            if error.isTransient, error.code != .connect || !configuration.keepsOrder(at: call.endpoint) {
                // The host accepted the connection. Behind a proxy one repository may hang while all others work.
                let isStalled: Bool = [.firstByteTimeout, .progressTimeout].contains(error.code)
                let isOfRepository = isStalled && !call.endpoint.isMirror
                fail(call, origin, isOfRepository ? call.repository : nil, error.message)
            }
            let code: RegistryError.Code =
                switch error.code {
                case .cancelled: .cancelled
                case .bodyTooLarge: .tooLarge
                default: .unreachable
                }
            let advice: String =
                error.code == .addressRefused ? refusalAdvice : Self.advice(on: error, settingsKey, call)
            var failure = RegistryError(code, error.message + advice, transfer: error.code)
            if error.code == .certificate {
                failure = configuration.explaining(certificateError: failure, at: settingsKey, of: call)
            }
            // The repository's open circuit would refuse a retry, and its error would replace this one.
            let isGivenUp: Bool = error.code == .progressTimeout && withHealth(origin, call.repository) { $0.isOpen }
            throw CallFailure(error: failure, origin: origin, isRetriable: error.isTransient && !isGivenUp)
        }
        return try judge(call, chain.current, result, ContinuousClock.now - started)
    }

    /// The addresses that a request may reach. One for another process never reaches the mirror itself, where it could
    /// recurse, or an instance metadata service.
    private func addressPolicy(_ chain: RedirectPolicy, from endpoint: Endpoint) -> AddressPolicy {
        if let offered = Self.offered, offered.covers(endpoint), chain.current.origin == endpoint.origin {
            return .only { offered.allows(IPAddress($0)?.scope) }
        }
        guard configuration.servesOthers else { return chain.addressPolicy }
        let isMirrorPort: Bool = Int(chain.current.origin.port) == configuration.mirrorPort
        return .only { [policy = chain.addressPolicy] address in
            let scope: IPAddress.Scope? = IPAddress(address)?.scope
            if scope == .metadata || scope == .loopback && isMirrorPort { return false }
            if case .only(let allows) = policy { return allows(address) }
            return true
        }
    }

    /// Fails the call at once while its host, or its repository there, keeps failing.
    private func admit(
        _ call: RegistryCall, _ origin: HTTPURL.Origin, _ repository: String?
    ) throws(CallFailure) {
        let blob = repository == nil ? nil : call.blob
        // A ping is always sent, because a person waits for the answer. So is the request that warms a cache, whose
        // silence has opened the circuit.
        guard call.operation != .ping, call.priority != .warming, !Self.ignoresCircuit || call.endpoint.isMirror,
            case .refuse(let wait) = withHealth(origin, repository, { $0.admit(now: self.now, blob: blob) })
        else { return }
        let reason = withHealth(origin, repository) { $0.lastFailure }
        let seconds = max(1, Int((wait / .seconds(1)).rounded(.up)))
        let name = "\(origin)\(repository.map { "/" + $0 } ?? "")"
        throw CallFailure(
            error: RegistryError(
                .circuitOpen, "\(name) keeps failing and is skipped for \(seconds) s. Last error: \(reason)"),
            origin: origin, isRetriable: false)
    }

    /// Advice for an error whose message does not say what to do.
    private static func advice(on error: TransferError, _ registry: String, _ call: RegistryCall) -> String {
        switch error.code {
        case .tls where call.other != nil: ": if the server does not speak TLS, write its endpoint with http://"
        // OpenSSL's messages for an answer that is not TLS.
        case .tls
        where error.message.contains("wrong version number") || error.message.contains("packet length too long"):
            ": the server does not speak TLS. If it is a plain-HTTP registry, set registries.\(registry).plainHTTP: true and "
                + "reload chunkd"
        case .tls: ": the server must support TLS 1.2 or later. If it requires a client certificate, set clientCert"
        case .bodyTooLarge: " in a response for \(call.imageName ?? registry)"
        default: ""
        }
    }

    /// Turns statuses that ask for a later retry into failures.
    private func judge(
        _ call: RegistryCall, _ url: HTTPURL, _ result: TransferResult, _ elapsed: Duration
    ) throws(CallFailure) -> TransferResult {
        let (origin, status): (HTTPURL.Origin, Int) = (url.origin, result.head.status)
        let label =
            switch status {
            case ..<400: "ok"
            case 401, 403: "unauthorized"
            case 404: "not_found"
            case 429: "rate_limited"
            case ..<500: "status_4xx"
            default: "status_5xx"
            }
        note(call, origin, label, result.bytesReceived, elapsed)
        // A 5xx counts against the repository only: behind a proxy one repository may fail while all others work.
        // S3 throttles with 503, and an open circuit would also stop the requests that it accepts.
        let isGood = status < 500 || status == 503 && call.other != nil
        for repository in Set([nil, call.repository]) where isGood || repository != call.repository {
            if withHealth(origin, repository, { $0.succeeded() }) {
                observer(.circuit(host: origin.authority, isOpen: false))
            }
        }
        guard status == 429 || status >= 500 else { return result }
        // A mirror that is down says nothing about the registry behind it.
        if status == 429 || status == 503 && !call.endpoint.isMirror { Self.throttled?.increment() }
        var error = statusError(call, CallResult(result: result, url: url, exchanges: 1))
        if !isGood, !configuration.keepsOrder(at: call.endpoint) { fail(call, origin, call.repository, error.message) }
        error.retryAfter = result.head.first("Retry-After").flatMap {
            RetryAfter.delay($0, now: Int64(WallClock.seconds), limit: configuration.retry.maxRetryAfter)
        }
        if call.hub != nil, status == 429 { error.retryAfter = HubAccess.delay(result.head) }
        throw CallFailure(error: error, origin: origin, isRetriable: status != 501 && status != 505)
    }

    private func note(
        _ call: RegistryCall, _ origin: HTTPURL.Origin, _ result: String, _ bytes: UInt64, _ elapsed: Duration
    ) {
        observer(
            .exchange(
                host: origin.authority, operation: call.operation, result: result, bytes: bytes, elapsed: elapsed))
    }

    private func fail(_ call: RegistryCall, _ origin: HTTPURL.Origin, _ repository: String?, _ reason: String) {
        let isOpened = withHealth(origin, repository) { health in
            health.lastFailure = reason
            return health.failed(now: self.now, isMirror: call.endpoint.isMirror, blob: call.blob)
        }
        if isOpened { observer(.circuit(host: origin.authority, isOpen: true)) }
    }

    func failure(_ call: RegistryCall, _ error: RegistryError) -> CallFailure {
        CallFailure(error: error, origin: call.endpoint.origin, isRetriable: false)
    }

    func asFailure<T>(
        _ call: RegistryCall, _ body: () async throws(RegistryError) -> T
    ) async throws(CallFailure) -> T {
        do throws(RegistryError) {
            return try await body()
        } catch {
            throw failure(call, error)
        }
    }

    // MARK: Health

    /// Limit of hosts and repositories whose health is remembered.
    private static var maxHealth: Int { 1024 }

    /// Calls `body` with the health of a host, or of a repository there. A host fails when it cannot be reached, a
    /// repository when it answers 5xx or hangs.
    func withHealth<T: Sendable>(
        _ origin: HTTPURL.Origin, _ repository: String? = nil, _ body: (inout HostHealth) -> T
    ) -> T {
        let key = HealthKey(origin: origin, repository: repository)
        return health.withLock { health in
            if health.count >= Self.maxHealth, health[key] == nil { health = [:] }
            return body(&health[key, default: HostHealth(policy: configuration.retry)])
        }
    }

    /// Monotonic time since the client was made.
    var now: Duration { ContinuousClock.now - started }
}

import ChunkCore
import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec
import Synchronization

/// What a client keeps in memory about the Hub.
final class HubState: Sendable {
    /// By endpoint, repository and commit.
    let listings: ExpiringCache<HubListing> = ExpiringCache(maxBytes: 16 << 20, lifetime: .seconds(3600))
    /// Verified contents by repository and git id, for the mount that follows and for peers.
    let smallFiles: ExpiringCache<[UInt8]> = ExpiringCache(
        maxBytes: Int(HubListing.maxGitBytes), lifetime: .seconds(600))
    /// Their sizes, which the Hub's redirects lack.
    let smallSizes: ExpiringCache<Int> = ExpiringCache(maxBytes: 1 << 20, lifetime: .seconds(86400))
    /// By file, for at most 64 of them.
    private let spans = Mutex(ExpiringCache<HubSpans>(maxBytes: 64, lifetime: .seconds(30)))
    /// What the Hub has told anonymous callers of files at a commit, by URL.
    let publicGrants: ExpiringCache<HubGrant> = ExpiringCache(maxBytes: 4 << 20, lifetime: .seconds(30))
    /// The grants of links, by ticket, token and URL. They last as long as the Hub's signed URLs.
    let linkedGrants: ExpiringCache<HubGrant> = ExpiringCache(maxBytes: 4 << 20, lifetime: .seconds(3600))
    /// Links that the Hub is being asked about again, which parallel ranges wait for together.
    let renewals: SingleFlight<String, HubRelay.Verdict> = SingleFlight()
    /// The access hashes of single files, by URL. Only callers with a grant get one.
    let secrets: ExpiringCache<Digest> = ExpiringCache(maxBytes: 4 << 20, lifetime: .seconds(3600))
    /// Bounds the requests of the Hub service's clients, which share transfers with readers.
    let relays = KeyedSemaphore(each: 8, all: 16)
    /// The same for the ranges that are relayed to them.
    let streams = KeyedSemaphore(each: 16, all: 32)
    /// The same for the few bytes that keep them waiting, which must not queue behind slow ranges.
    let samples = KeyedSemaphore(each: 16, all: 32)
    /// Concurrent mounts of one repository take turns, so that the later ones find its small files cached.
    let semaphore = KeyedSemaphore(each: 1, all: 4)
    /// So do the requests of the Hub service's clients for one small file.
    let fileTurns = KeyedSemaphore(each: 1, all: .max)
    /// Bounds the downloads for those requests.
    let singleFiles = KeyedSemaphore(each: 4, all: 8)
    let lent = LentTokens()
    let peers: Mutex<(any SmallFilePeers)?> = Mutex(nil)
    let rateLimitEnd: Mutex<ContinuousClock.Instant?> = Mutex(nil)
    /// The endpoints that have answered for a large file with its bytes, and not with a redirect.
    private let servers: Mutex<Set<HTTPURL.Origin>> = Mutex([])

    /// A file's first pieces ask at the same time, and must all get the same.
    func spans(of file: String) -> HubSpans {
        spans.withLock { cache in
            let found: HubSpans = cache[file] ?? HubSpans()
            cache.store(found, bytes: 1, for: file)
            return found
        }
    }

    func servesFiles(_ endpoint: HTTPURL.Origin) -> Bool { servers.withLock { $0.contains(endpoint) } }

    func note(_ endpoint: HTTPURL.Origin, servesFiles: Bool) {
        servers.withLock { servers in
            if servers.count >= 64 { servers = [] }
            if servesFiles { servers.insert(endpoint) } else { servers.remove(endpoint) }
        }
    }
}

/// One repository at one Hub, and the credentials with which it is accessed.
struct HubAccess: Sendable {
    /// The Hub counts requests in fixed windows of five minutes.
    static let window: Duration = .seconds(300)
    /// How long one request may wait for rate limits: a busy cluster may use up the next window too.
    static let timeout: Duration = window * 2 + .seconds(30)

    let endpoint: HubEndpoint
    let reference: Reference
    /// Nil for anonymous access.
    var token: HubToken?
    /// What to try after `token` is refused.
    var fallbacks: [HubToken?] = []
    /// Whether the node's client certificate must not be presented.
    var isExclusive: Bool = false
    /// False for a caller that has retries and other sources of its own.
    var waitsForRateLimit: Bool = true
    /// Whether the Hub has granted the file to this caller, so that reads have nothing to prove.
    var isGranted: Bool = false

    func call(_ url: HTTPURL, _ operation: RegistryEvent.Operation) -> RegistryCall {
        let origin: HTTPURL.Origin = endpoint.origin
        return RegistryCall(
            endpoint: Endpoint(key: origin.authority, origin: origin, prefix: "", isMirror: false),
            chain: RedirectPolicy(start: url, endpoint: origin), scopes: ["repository:\(reference.repository):pull"],
            operation: operation, hub: self)
    }

    /// The time that a 429 asks to wait; nil if it does not say.
    static func delay(_ head: ResponseHead) -> Duration? {
        RateLimitHeader.delay(head.values("RateLimit").joined(separator: ","), limit: window)
            ?? head.first("Retry-After").flatMap { RetryAfter.delay($0, now: Int64(WallClock.seconds), limit: window) }
    }

    /// The message for a status that ends a call.
    func explain(_ result: CallResult) -> String {
        let head: ResponseHead = result.result.head
        let name: String = reference.name
        var said: String = head.first("X-Error-Message") ?? ""
        for case let secret? in [token] + fallbacks { said = said.replacing(secret.value, with: "[token]") }
        let words: String = said.isEmpty ? "" : ": " + OCISpecError.quote(said, limit: 200)
        let response: String = "GET \(result.url.redacted): status \(head.status)\(words)"
        guard result.url.origin == endpoint.origin else { return "\(name): \(response)" }
        let remedy: String = isExclusive ? "put a token in the volume's Secret" : "set HF_TOKEN or hub.tokenFile"
        let cause: String = token.map { "\($0) does not give access" } ?? "no token was sent: \(remedy)"
        switch (head.first("X-Error-Code"), head.status) {
        case ("GatedRepo", _):
            return "\(name) is gated, and \(cause). Request access at \(endpoint)/\(reference.repository)"
                + (said.isEmpty ? "" : ". The Hub says\(words)")
        case ("RevisionNotFound", _) where reference.tag != nil:
            return "\(name): revision \(OCISpecError.quote(reference.tag ?? "")) was not found at \(endpoint)"
        // The generic reason is that for any repository which the caller cannot see.
        case (nil, 401) where token != nil && !said.isEmpty && !said.hasPrefix("Invalid username or password"):
            return "\(name): \(endpoint) rejected \(token?.description ?? "")\(words)"
        case (nil, 404) where result.url.path.contains("/tree/"):
            return "\(name): \(response). If \(endpoint) is a mirror, it must support the Hub's tree API"
        case ("RepoNotFound", _), (_, 401):
            return "\(name) was not found at \(endpoint). Either it does not exist, or it is private and \(cause)"
        case (_, 429):
            let reset: String = Self.delay(head).map { "; it resets in \($0.components.seconds) s" } ?? ""
            let advice: String = token == nil ? ". For a higher limit, \(remedy)" : ""
            return "\(name): the rate limit of \(endpoint) is reached (status 429)\(reset)\(advice)"
        default: return "\(name): \(response)"
        }
    }
}

extension RegistryClient {
    /// Limit of 429 responses to one call.
    private static var maxRateLimits: Int { 12 }

    /// The time for which requests still wait for the Hub's rate limit; nil if none does.
    package var hubRateLimitWait: Duration? {
        hub.rateLimitEnd.withLock { $0 }.map { $0 - ContinuousClock.now }.flatMap { $0 > .zero ? $0 : nil }
    }

    /// An endpoint's address; the node's for nil.
    func hubEndpoint(_ text: String?) throws(RegistryError) -> HubEndpoint {
        guard let endpoint = HubEndpoint(text ?? configuration.hub.endpoint ?? HubEndpoint.standard) else {
            throw RegistryError(.configuration, "HF_ENDPOINT: expected \(HubEndpoint.form)")
        }
        return endpoint
    }

    /// The node's token, if it is for this endpoint.
    private func nodeToken(for endpoint: HubEndpoint) async throws(RegistryError) -> HubToken? {
        let configuration: RegistryConfiguration = configuration
        guard configuration.actsForNode, configuration.hub.isEndpoint(endpoint.description) else { return nil }
        return try await configuration.hub.token?.token()
    }

    /// The requester's own access, which is what a manifest or a proof needs.
    func hubAccess(to reference: Reference) async throws(RegistryError) -> HubAccess {
        let given: RequestCredentials = requester(for: reference.name)?.credentials ?? RequestCredentials()
        guard !given.isExclusive || given.hubEndpoint == nil else {
            throw RegistryError(.configuration, "a volume cannot choose the Hub's endpoint")
        }
        let endpoint: HubEndpoint = try hubEndpoint(given.hubEndpoint)
        let place: String = given.isExclusive ? "the volume's Secret" : "the request"
        var token: HubToken? = try HubToken(Array((given.hubToken ?? "").utf8), from: place)
        if token == nil, !given.isExclusive { token = try await nodeToken(for: endpoint) }
        return HubAccess(endpoint: endpoint, reference: reference, token: token, isExclusive: given.isExclusive)
    }

    /// Access for reading a file. Outside a request it tries the tokens of earlier ones, the node's, and none.
    func hubAccess(to reference: Reference, at location: HubLocation) async throws(RegistryError) -> HubAccess {
        if let given = requester(for: reference.name)?.credentials,
            given.isExclusive || given.hubToken != nil || given.hubEndpoint != nil
        {
            return try await hubAccess(to: reference)
        }
        let endpoint: HubEndpoint = try hubEndpoint(location.endpoint)
        let stored: [RegistryCredential] =
            configuration.actsForNode
            ? await configuration.requestCredentials?.credentials(for: reference.name) ?? [] : []
        var tokens: [HubToken?] = []
        for case .password(endpoint.description, let token) in stored {
            tokens.append(try HubToken(Array(token.utf8), from: "an earlier request"))
        }
        do throws(RegistryError) { if let own = try await nodeToken(for: endpoint) { tokens.append(own) } } catch {
            if tokens.isEmpty { throw error }
        }
        tokens.append(nil)
        return HubAccess(endpoint: endpoint, reference: reference, token: tokens[0], fallbacks: Array(tokens[1...]))
    }

    /// Keeps the request's token for lazy reads. It is stored as the password of its endpoint.
    func keepRequestToken(of access: HubAccess) async {
        guard let given = requester(for: access.reference.name)?.credentials.hubToken,
            let token = try? HubToken(Array(given.utf8), from: "the request")
        else { return }
        await keep(
            .password(username: access.endpoint.description, password: token.value), ofRequestFor: access.reference)
    }

    /// Performs a call with each token until the Hub accepts one. If it accepts none, the first refusal is the result.
    func perform(_ call: RegistryCall, at access: HubAccess, sink: TransferSink) async throws(CallFailure) -> CallResult
    {
        func isRefusal(_ result: CallResult) -> Bool {
            [401, 403, 404].contains(result.status) && result.url.origin == access.endpoint.origin
        }
        let first: CallResult = try await performWithinRateLimit(call, sink: sink)
        guard isRefusal(first) else { return first }
        for token in access.fallbacks {
            var other: RegistryCall = call
            other.hub?.token = token
            let result: CallResult = try await performWithinRateLimit(other, sink: sink)
            if !isRefusal(result) { return result }
        }
        return first
    }

    /// Waits for the next window after a 429 that names it. Ordinary retries would end long before that.
    private func performWithinRateLimit(_ call: RegistryCall, sink: TransferSink) async throws(CallFailure)
        -> CallResult
    {
        let end: ContinuousClock.Instant = Self.retriesEnd ?? .now + HubAccess.timeout
        var refusals: Int = 0
        while true {
            do throws(CallFailure) { return try await perform(call, as: nil, sink: sink) } catch {
                guard error.error.code == .rateLimited, let reset = error.error.retryAfter else { throw error }
                refusals += 1
                // Nodes that were refused together should not all return in the same instant.
                let delay: Duration = reset + (reset / 100 + .milliseconds(200)) * Double.random(in: 1...2)
                let next: ContinuousClock.Instant = .now + delay
                guard call.hub?.waitsForRateLimit == true, refusals <= Self.maxRateLimits, next < end else {
                    throw CallFailure(error: error.error, origin: error.origin, isRetriable: false)
                }
                hub.rateLimitEnd.withLock { $0 = max($0 ?? next, next) }
                observer(.retry(host: error.origin.authority, reason: error.error.reason, delay: delay))
                guard (try? await Task.sleep(for: delay)) != nil else { throw failure(call, .cancellation) }
            }
        }
    }
}

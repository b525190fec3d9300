import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec

/// Client of the OCI distribution protocol over libcurl: manifests and blobs in Manifests.swift and BlobReads.swift,
/// pushing in Pushes.swift. Other kinds of `OriginService` are presented as registries too.
///
/// Safe from any thread. Copies share all state. It keeps, in memory only: the authentication scheme of each endpoint and its tokens, the
/// redirects of blobs, and the health of each host. All answers of a registry are limited and checked: manifests and
/// whole blobs are hashed. Ranges are checked for position and length but **not** hashed.
package struct RegistryClient: Sendable {
    /// The client's configuration, and the logins and tokens that belong to it.
    private struct Setup {
        let configuration: RegistryConfiguration
        let authenticator: Authenticator
        var withoutLentCredentials: RegistryClient?

        init(_ configuration: RegistryConfiguration) {
            self.configuration = configuration
            authenticator = Authenticator(configuration: configuration)
        }
    }

    private let setup: Monitor<Setup>
    var configuration: RegistryConfiguration { setup.withLock { $0.configuration } }
    var authenticator: Authenticator { setup.withLock { $0.authenticator } }
    let observer: @Sendable (RegistryEvent) -> Void
    let transfers: TransferClient
    let redirects = Monitor(RedirectCache())
    /// The blobs whose expired redirect is being replaced.
    let renewing = Monitor<Set<RedirectCache.Key>>([])
    let renewed = Signal()
    let authorityBundles = AuthorityBundles()
    let blobs: Monitor<BlobHistory> = Monitor(BlobHistory())
    let blobsChanged: Signal = Signal()
    /// Nil when whole blobs that answer a range request are not kept.
    let spools: BlobSpools?
    let health = Monitor<[HealthKey: HostHealth]>([:])
    /// Registries on this machine, and whether each speaks plain HTTP.
    let localRegistries = Monitor<[String: Bool]>([:])
    /// Repositories whose endpoint has no referrers API, and the time when this was found.
    let withoutReferrers = Monitor<[RedirectCache.Key: ContinuousClock.Instant]>([:])
    /// The endpoints that have answered with that API, each with an empty target.
    let withReferrers = Monitor<Set<RedirectCache.Key>>([])
    let history: Monitor<CredentialHistory> = Monitor(CredentialHistory())
    let hub: HubState = HubState()
    /// Nil outside the agent.
    let buckets: Monitor<(any OriginService)?> = Monitor(nil)
    let started = ContinuousClock.now
    /// Nil if it acts for the node.
    private(set) var requester: Requester?

    /// Starts the client's transfer thread. The observer is called on any thread and must not block.
    /// The disk of `budget` takes temporary copies of blobs whose registry ignores Range.
    package init(
        configuration: RegistryConfiguration, budget: SpaceBudget? = nil,
        observer: @escaping @Sendable (RegistryEvent) -> Void = { _ in }
    ) {
        spools = budget.map { BlobSpools($0) }
        setup = Monitor(Setup(configuration))
        self.observer = observer
        transfers = TransferClient(limits: configuration.limits)
    }

    /// Makes a client with other credentials that uses the transfer thread and the connections of `other`. The two
    /// clients share no other state: neither ever uses a token, scheme or redirect of the other.
    /// - Parameter hasHostsKey: it also uses the headers and client certificates of `hostsDir`.
    package init(
        _ other: RegistryClient, showing credentials: RegistryConfiguration.Credentials, hasHostsKey: Bool = false,
        budget: SpaceBudget? = nil
    ) {
        var configuration = other.configuration
        configuration.credentials = credentials
        configuration.hasHostsKey = hasHostsKey
        setup = Monitor(Setup(configuration))
        observer = other.observer
        transfers = other.transfers
        spools = budget.map { BlobSpools($0) }
    }

    /// A client without the credentials of pulls and requests, and without the tokens, redirects and copies that came
    /// from them. It is kept, so that a refused password is not repeated for each image.
    var withoutLentCredentials: RegistryClient {
        if let known = setup.withLock({ $0.withoutLentCredentials }) { return known }
        let client = RegistryClient(self, showing: .configured, budget: budget)
        return setup.withLock { setup in
            if let known = setup.withoutLentCredentials { return known }
            var own: RegistryConfiguration = setup.configuration
            own.pullCredentials = nil
            own.requestCredentials = nil
            client.reconfigure(own)
            setup.withoutLentCredentials = client
            return client
        }
    }

    /// The same client on behalf of a caller that brought credentials, or must not use the node's.
    package func acting(for requester: Requester?) -> RegistryClient {
        var copy: RegistryClient = self
        copy.requester = requester
        return copy
    }

    /// Takes over another configuration, except its `limits`. Running requests keep the configuration with which they
    /// began. Authentication schemes, tokens, refused logins and redirects are forgotten; the health of hosts is kept.
    package func reconfigure(_ configuration: RegistryConfiguration) {
        setup.withLock { $0 = Setup(configuration) }
        redirects.withLock { $0 = RedirectCache() }
        localRegistries.withLock { $0 = [:] }
        withoutReferrers.withLock { $0 = [:] }
        history.withLock { $0 = CredentialHistory() }
    }

    /// Makes a control that resumes or cancels a `blobRange`.
    package func makeControl() -> TransferControl { transfers.makeControl() }

    /// Nil if the client keeps nothing on disk.
    package var budget: SpaceBudget? { spools?.budget }

    /// The stores of the agent; nil in other programs.
    package var pullCredentials: PullCredentialStore? { configuration.pullCredentials }
    package var visibility: ImageVisibility? { configuration.visibility }

    /// Sends a credential again at once, although it was refused before: a pull has just succeeded with it.
    package func noteAccepted(_ credential: RegistryCredential, for image: Reference) {
        history.withLock { $0.forgetRefusals(of: credential, for: image.name) }
    }

    /// Ends the transfer thread. Running operations fail.
    package func shutDown() async {
        await transfers.shutDown()
    }

    private struct TokenAnswer: Decodable {
        let token: String?
        let accessToken: String?
        let expiresIn: Int64?

        private enum CodingKeys: String, CodingKey {
            case token
            case accessToken = "access_token"
            case expiresIn = "expires_in"
        }
    }

    /// Limit of a token server's answer in bytes.
    private static let maxTokenAnswer = 65_536

    /// Performs a token request: no redirects, no authentication of its own, two attempts.
    @Sendable func fetchToken(_ request: TokenRequest) async -> Result<BearerToken, RegistryError> {
        let call = RegistryCall(
            method: request.method, endpoint: request.endpoint, chain: request.chain, headers: request.headers,
            body: request.body, scopes: [], operation: .token, isAuthenticated: false)
        do throws(RegistryError) {
            let sent = ContinuousClock.now
            let result = try await document(call, attempts: 2, limit: Self.maxTokenAnswer)
            let answer = try OCIJSON.decode(TokenAnswer.self, from: result.result.body)
            guard let value = answer.token ?? answer.accessToken,
                let token = BearerToken(value: value, lifetimeSeconds: answer.expiresIn, now: sent)
            else {
                throw RegistryError(
                    .malformedResponse, "\(request.chain.current.redacted) responded without a usable token")
            }
            return .success(token)
        } catch {
            return .failure(error)
        }
    }
}

import ChunkCore
import HTTPServing
import LinuxSystem
import Logging
import NIOCore
import NIOHTTP1
import NIOSSL
import PeerNetwork
import Synchronization
import Telemetry

/// Issues certificates to pods in exchange for bound tokens: docs/internals/formats/cluster.md, "The issuer".
/// Thread-safe.
package final class IssuerService: Sendable {
    /// The `issuer.*` settings, and the way to the API server.
    package struct Configuration: Sendable {
        package let domain: TrustDomain
        package var audience: String = ""
        /// Kubernetes objects, each as `NAMESPACE/NAME`. `indexerAccount` may be empty.
        package var secret: String = ""
        package var configMap: String = ""
        package var nodeAccount: String = ""
        package var indexerAccount: String = ""
        /// Comma-separated.
        package var holderDaemonSets: String = ""
        package var validity: Duration = .seconds(86_400)
        package var environment: [String: String] = [:]
        package var serviceAccountDirectory: String = ""
        /// Time between two checks of the Secret and the ConfigMap.
        package var syncInterval: Duration = .seconds(10)

        package init(domain: TrustDomain) { self.domain = domain }
    }

    private struct State {
        var authority: CertificateAuthority?
        var context: NIOSSLContext?
        /// Why the last synchronization failed.
        var problem: IssuerError?
    }

    /// The issuer's own certificate is replaced whenever the CA is loaded. It must keep working while the Secret is
    /// unusable, so it is limited only by the CA's lifetime. Its key never leaves this process, which holds the CA key.
    private static let ownLifetimeSeconds: Int64 = CertificateAuthority.lifetimeSeconds
    private static let retryInterval: Duration = .seconds(1)

    private let configuration: Configuration
    private let policy: IssuancePolicy
    private let api: KubernetesAPI
    private let storage: AuthorityStorage
    private let logger: Logger
    private let metrics: IssuerMetrics = IssuerMetrics()
    private let state: Mutex<State> = Mutex(State())

    package init(_ configuration: Configuration, logger: Logger) throws(IssuerError) {
        self.configuration = configuration
        self.logger = logger
        let secret: ObjectName = try ObjectName(configuration.secret, setting: "issuer.secret")
        let configMap: ObjectName = try ObjectName(configuration.configMap, setting: "issuer.configMap")
        policy = IssuancePolicy(
            audience: configuration.audience,
            nodeAccount: try ObjectName(configuration.nodeAccount, setting: "issuer.nodeAccount"),
            indexerAccount: configuration.indexerAccount.isEmpty
                ? nil : try ObjectName(configuration.indexerAccount, setting: "issuer.indexerAccount"),
            holderDaemonSets: configuration.holderDaemonSets.split { $0 == "," || $0 == " " }.map(String.init))
        guard policy.nodeAccount != policy.indexerAccount else {
            throw IssuerError(
                .configuration, "issuer.indexerAccount must differ from issuer.nodeAccount: nodes must not sign indexes"
            )
        }
        api = try KubernetesAPI(
            environment: configuration.environment, directory: configuration.serviceAccountDirectory)
        storage = AuthorityStorage(
            api: api, secret: secret, configMap: configMap, domain: configuration.domain, logger: logger)
    }

    package var registry: MetricsRegistry { metrics.registry }

    /// Ready from the moment that the issuer has a published CA.
    package var readiness: TelemetryServer.Readiness {
        state.withLock { $0.context != nil ? .ready : .notReady(reason: $0.problem?.message ?? "loading the CA") }
    }

    /// Serves until the task is cancelled. Call it once. Throws if the address cannot be bound.
    package func run(host: String, port: Int, group: any EventLoopGroup) async throws {
        let server: HTTPServer = try await TLSEndpoint.start(
            host: host, port: port, group: group, context: { [self] in state.withLock { $0.context } },
            onLoss: { [metrics] in metrics.droppedConnections[$0.rawValue].increment() },
            respond: { [self] in await respond(to: $0) })
        logger.info("listening", metadata: ["role": "issuer", "port": "\(server.port)"])
        while !Task.isCancelled {
            let isSynchronized: Bool = await synchronize()
            try? await Task.sleep(for: isSynchronized ? configuration.syncInterval : Self.retryInterval)
        }
        await server.stop()
        await api.shutDown()
    }

    // MARK: - The CA

    /// After a failure the previous CA stays in use.
    private func synchronize() async -> Bool {
        let known: CertificateAuthority? = state.withLock { $0.authority }
        let now: Int64 = Int64(WallClock.seconds)
        do throws(IssuerError) {
            let authority: CertificateAuthority = try await storage.load(known: known, now: now)
            let context: NIOSSLContext = try serverContext(authority, now: now)
            try await storage.publish(authority)
            let hadProblem: Bool = state.withLock { state in
                defer { state = State(authority: authority, context: context) }
                return state.problem != nil
            }
            metrics.authorityExpiry.set(authority.notAfter)
            if hadProblem || authority.bundle != known?.bundle {
                logger.info(
                    "CA in use", metadata: ["expires": "\(UTCTime.text(unixSeconds: Double(authority.notAfter)))"])
            }
            return true
        } catch {
            guard !Task.isCancelled else { return false }
            metrics.syncErrors.increment()
            let isNew: Bool = state.withLock { state in
                defer { state.problem = error }
                return state.problem != error
            }
            if isNew { logger.error("cannot synchronize the CA; retrying", metadata: ["error": "\(error)"]) }
            return false
        }
    }

    private func serverContext(_ authority: CertificateAuthority, now: Int64) throws(IssuerError) -> NIOSSLContext {
        let pair = try KeyPair()
        let certificate: String = try authority.issue(
            .server, uri: configuration.domain.issuerID, to: pair.publicKey, now: now,
            seconds: Self.ownLifetimeSeconds)
        return try TLSEndpoint.context(certificate: certificate, key: pair.pem)
    }

    // MARK: - Requests

    private func respond(to request: ServerRequest) async -> ServerResponse {
        guard let kind: CertificateKind = CertificateKind.allCases.first(where: { $0.path == request.target }) else {
            return ServerResponse(status: .notFound, text: "not found\n")
        }
        guard request.method == "POST" else {
            return ServerResponse(status: .methodNotAllowed, text: "only POST is allowed\n")
        }
        do throws(IssuerError) {
            let certificate: String = try await issue(kind, request)
            metrics.requests["issued"].increment()
            return ServerResponse(status: .ok, text: certificate)
        } catch {
            metrics.requests[error.code.rawValue].increment()
            logger.warning("certificate request failed", metadata: ["kind": "\(kind.rawValue)", "error": "\(error)"])
            let status: HTTPResponseStatus =
                switch error.code {
                case .malformed: .badRequest
                case .unauthenticated: .unauthorized
                case .forbidden: .forbidden
                case .unavailable, .configuration: .serviceUnavailable
                }
            return ServerResponse(status: status, text: error.message + "\n")
        }
    }

    private func issue(_ kind: CertificateKind, _ request: ServerRequest) async throws(IssuerError) -> String {
        let words: [Substring] = request.field("authorization")?.split(separator: " ") ?? []
        guard words.count == 2, words[0].lowercased() == "bearer", IssuerProtocol.isToken(words[1]) else {
            throw IssuerError(.unauthenticated, "the request has no bearer token")
        }
        let token: String = String(words[1])
        let review: KubernetesAPI.Review = try await api.review(token: token, audience: policy.audience)
        let name: NodeName = try policy.name(for: kind, review, token: token)
        // This process holds the CA key, so it parses ASN.1 only from authorized clients.
        let publicKey: PublicKey = try KeyPair.publicKey(inRequest: request.body)
        guard let authority: CertificateAuthority = state.withLock({ $0.authority }) else {
            throw IssuerError(.unavailable, "the issuer has no CA yet")
        }
        let uri: String = kind.uri(of: name, in: configuration.domain)
        let certificate: String = try authority.issue(
            kind == .indexer ? .signing : policy.isHolder(review) ? .holder : .peer, uri: uri, to: publicKey,
            now: Int64(WallClock.seconds), seconds: configuration.validity.components.seconds)
        logger.info("certificate issued", metadata: ["uri": "\(uri)"])
        return certificate
    }
}

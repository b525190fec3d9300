import ChunkCore
import HTTPServing
import LinuxSystem
import Logging
import NIOPosix
import PeerNetwork
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import PKI

/// An issuer in this process, with its API server.
struct IssuerRig: Sendable {
    let api: FakeAPIServer
    let service: IssuerService
    let domain: TrustDomain
    let address: PeerAddress
    let directory: TemporaryDirectory

    static let logger: Logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
    static var now: Int64 { Int64(WallClock.seconds) }

    static func trustDomain() throws -> TrustDomain { try #require(TrustDomain("test.chunkd")) }

    /// Runs `body` with an issuer that has been started after `prepare`.
    static func run(
        validity: Duration = .seconds(3600), waitsUntilReady: Bool = true,
        prepare: (FakeAPIServer) async throws -> Void = { _ in }, _ body: (IssuerRig) async throws -> Void
    ) async throws {
        let api: FakeAPIServer = try await FakeAPIServer()
        try await prepare(api)
        var configuration: IssuerService.Configuration = IssuerService.Configuration(domain: try trustDomain())
        configuration.audience = "chunkd-issuer"
        (configuration.secret, configuration.configMap) = ("chunkd/ca", "chunkd/ca")
        (configuration.nodeAccount, configuration.indexerAccount) = ("chunkd/agent", "chunkd/indexer")
        configuration.holderDaemonSets = "store," + String(repeating: "a", count: 60)
        configuration.validity = validity
        configuration.environment = api.environment
        configuration.serviceAccountDirectory = api.directory.path
        configuration.syncInterval = .milliseconds(200)
        let port: UInt16 = try Ports.free()
        let rig: IssuerRig = IssuerRig(
            api: api, service: try IssuerService(configuration, logger: logger), domain: configuration.domain,
            address: try #require(PeerAddress(ip: "127.0.0.1", port: port)), directory: try TemporaryDirectory())
        try await withThrowingTaskGroup(of: Void.self) { tasks in
            tasks.addTask {
                try await rig.service.run(
                    host: "127.0.0.1", port: Int(port), group: MultiThreadedEventLoopGroup.singleton)
            }
            defer { tasks.cancelAll() }
            if waitsUntilReady {
                try #require(await eventually { rig.service.readiness == .ready }, "\(rig.service.readiness)")
            }
            try await body(rig)
        }
        await api.server.stop()
    }

    func bundle() throws -> TrustBundle { try TrustBundle(pem: Array(try #require(api.publishedBundle).utf8)) }

    /// Requests a certificate, and verifies it against the published CA.
    func request(_ kind: CertificateKind, token: String) async throws -> TrustBundle.Leaf {
        let pair = try KeyPair()
        let certificate: [UInt8] = try await IssuerClient(address: address, domain: domain)
            .request(kind, for: pair, token: token, trusting: try bundle())
        return try bundle().verify(certificate: certificate, key: Array(pair.pem.utf8))
    }

    /// The message with which a request fails; empty if it succeeds.
    func refusal(_ kind: CertificateKind, token: String) async -> String {
        do {
            _ = try await request(kind, token: token)
            return ""
        } catch { return "\(error)" }
    }

    // MARK: - A client's files

    var files: IdentityFiles {
        IdentityFiles(
            bundle: directory.path + "/ca.crt", certificate: directory.path + "/identity/tls.crt",
            key: directory.path + "/identity/tls.key")
    }

    /// Copies the published CA certificate to the client, as the kubelet does.
    func mountBundle() throws {
        try Directory.replaceFile(files.bundle, Array(try #require(api.publishedBundle).utf8))
    }

    final class Events: Sendable {
        private let events: Mutex<[Enrollment.Event]> = Mutex([])

        var all: [Enrollment.Event] { events.withLock { $0 } }
        func add(_ event: Enrollment.Event) { events.withLock { $0.append(event) } }
    }

    /// Runs `body` while a client of `node` keeps `files` up to date.
    func enroll(
        _ node: String, pod: String = "pod-1", isHolder: Bool = false, _ body: (Events) async throws -> Void
    ) async throws {
        let source: Enrollment.Source = Enrollment.Source(
            address: address, domain: domain,
            tokenFile: try directory.write("token", api.token(account: "agent", node: node, pod: pod)),
            bundleFile: files.bundle)
        let enrollment: Enrollment = Enrollment(
            node: source.expectedName(of: .node), isHolder: isHolder, from: source,
            certificateFile: files.certificate, keyFile: files.key, logger: Self.logger)
        let events: Events = Events()
        try await withThrowingTaskGroup(of: Void.self) { tasks in
            tasks.addTask { await enrollment.run(events.add) }
            defer { tasks.cancelAll() }
            try await body(events)
        }
    }
}

func eventually(_ condition: () async throws -> Bool) async rethrows -> Bool {
    try await Wait.eventually(.seconds(40), condition)
}

import HTTPServing
import NIOCore
import NIOHTTP1
import NIOSSL

/// An HTTPS server that answers one small request per connection.
enum TLSEndpoint {
    /// Connections include handshakes: 1,024 × about 64 KiB = 64 MiB at most. The idle time covers the handshake.
    static var policy: ResponderPolicy {
        var policy = ResponderPolicy(
            maxConnections: 1024, maxBodyBytes: IssuerProtocol.maxRequestBytes, idle: .seconds(10), stall: .seconds(5))
        policy.oversizedBody = .refuse(ServerResponse(status: .payloadTooLarge, text: "the body is too large\n"))
        policy.headers = [("content-type", "text/plain")]
        policy.keepsAlive = false
        // A cancelled token review would count as a failure of the API server.
        policy.cancelsAbandonedRequests = false
        return policy
    }

    /// TLS 1.3 without client certificates.
    static func context(certificate: String, key: String) throws(IssuerError) -> NIOSSLContext {
        do {
            var configuration: TLSConfiguration = .makeServerConfiguration(
                certificateChain: try NIOSSLCertificate.fromPEMBytes(Array(certificate.utf8)).map { .certificate($0) },
                privateKey: .privateKey(try NIOSSLPrivateKey(bytes: Array(key.utf8), format: .pem)))
            configuration.minimumTLSVersion = .tlsv13
            configuration.trustRoots = .certificates([])
            configuration.shutdownTimeout = .seconds(1)
            return try NIOSSLContext(configuration: configuration)
        } catch { throw IssuerError(.unavailable, "cannot set up TLS: \(error)") }
    }

    /// Connections are closed at once while `context` returns nil. `respond` must bound its own time.
    static func start(
        host: String, port: Int, group: any EventLoopGroup, context: @escaping @Sendable () -> NIOSSLContext?,
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void = { _ in },
        respond: @escaping HTTPServer.Respond
    ) async throws -> HTTPServer {
        try await HTTPServer.start(
            host: host, port: port, group: group, policy: policy, onLoss: onLoss,
            prepare: { channel in
                guard let context: NIOSSLContext = context() else { throw ChannelError.eof }
                try channel.pipeline.syncOperations.addHandler(NIOSSLServerHandler(context: context))
            }, respond: respond)
    }
}

extension ServerResponse {
    init(status: HTTPResponseStatus, text: String) { self.init(Int(status.code), body: .bytes(Array(text.utf8))) }
}

import Concurrency
import Containerd
import Glibc
import HTTPServing
import LinuxSystem
import NIOCore
import NIOHTTP1
import NIOPosix
import RegistryClient

/// An authorization plugin for dockerd, which is its only hook before a request. It holds `docker save` and `docker push`
/// until containerd has the layers, since Docker would otherwise write an archive without them and report success.
/// It also holds the response that gives an image a new name, under which BuildKit would not find those layers.
final class DockerPlugin: Sendable {
    /// Downloads the missing layers of the named images, and returns a message for each failure.
    typealias Complete = @Sendable ([String]) async throws -> [String]

    private struct Verdict: Encodable {
        enum CodingKeys: String, CodingKey { case isAllowed = "Allow", message = "Msg" }

        var isAllowed = false
        var message = ""
    }

    static let socket = "/run/docker/plugins/\(DaemonFile.name).sock"
    fileprivate static let requestPath = "/AuthZPlugin.AuthZReq"
    fileprivate static let responsePath = "/AuthZPlugin.AuthZRes"
    /// Limit of connections: one for each request that Docker is authorizing.
    private static let maxConnections = 512

    /// Limit of the delay of a container's start while chunkd is told of new images.
    private static let reportPatience: Duration = .seconds(2)

    private let pulled: PulledImages
    private let complete: Complete
    /// dockerd does not tell when a user interrupts a command, so the same command again joins its download.
    private let downloads = SingleFlight<[String], [String]>()

    private init(_ pulled: PulledImages, _ complete: @escaping Complete) {
        self.pulled = pulled
        self.complete = complete
    }

    /// Serves until the process ends.
    static func serve(_ pulled: PulledImages, _ complete: @escaping Complete) async throws {
        for directory in ["/run/docker", "/run/docker/plugins"] where !Directory.exists(directory) {
            try Directory.create(directory, mode: 0o700)
        }
        if (try? StreamListener.connect(path: socket)) != nil { throw ToolError("conflict", "\(socket) is in use") }
        unlink(socket)
        let listener = try StreamListener.duplicate(try StreamListener.listen(path: socket))
        let (plugin, connections) = (DockerPlugin(pulled, complete), ServerConnections(limit: maxConnections))
        var limits = RequestFlowLimits(idle: .seconds(30), stall: .seconds(30))
        limits.takesBodies = true
        let server = try await Listener.bootstrap(EventLoops.control, onShortage: {})
            .childChannelInitializer { [limits] channel in
                channel.eventLoop.makeCompletedFuture {
                    guard connections.admit(channel) else { throw ChannelError.eof }
                    try RequestFlow.configure(channel, limits, connections)
                    try channel.pipeline.syncOperations.addHandler(PluginHandler(plugin))
                }
            }.withBoundSocket(listener).get()
        try await server.closeFuture.get()
    }

    /// `body` is nil if it exceeds the limit, which a request for layers never does.
    fileprivate func answer(_ path: String, body: [UInt8]?) async -> [UInt8] {
        if path == "/Plugin.Activate" { return Array(#"{"Implements":["authz"]}"#.utf8) }
        var verdict = Verdict(isAllowed: true)
        if path == Self.requestPath, let body { verdict = await self.verdict(on: DockerRequest(json: body)) }
        // The name exists by now, and serves all but a build without the layers. So a failure denies nothing.
        if path == Self.responsePath, let body { _ = await download(DockerRequest(json: body)?.newNames ?? []) }
        return (try? OCIJSON.encode(verdict)) ?? []
    }

    private func verdict(on request: DockerRequest?) async -> Verdict {
        // dockerd repeats a call that broke off, but without its body.
        guard let names = request?.imagesToRead else { return Verdict(message: "the plugin was restarted: try again") }
        // After a failure, the next periodic report has the images, or logs the reason.
        if request?.startsContainer == true {
            try? await withTimeout(Self.reportPatience) { [pulled] in try await pulled.reportNew() }
        }
        let failures = await download(names)
        return Verdict(isAllowed: failures.isEmpty, message: failures.joined(separator: "; "))
    }

    /// Logs and returns the failures.
    private func download(_ names: [String]) async -> [String] {
        if names.isEmpty { return [] }
        let failures: [String]
        do { failures = try await downloads.run(names) { [complete] in try await complete(names) } } catch {
            failures = [ToolError(error).message]
        }
        for failure in failures { Console.note("chunkctl: \(failure)") }
        return failures
    }
}

/// Answers one call, and closes the connection. dockerd could otherwise send a call just as an idle connection is closed.
private final class PluginHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart

    private let plugin: DockerPlugin
    private var path = ""
    private var body: [UInt8]?

    init(_ plugin: DockerPlugin) { self.plugin = plugin }

    func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch unwrapInboundIn(data) {
        case .head(let head):
            path = head.uri
            body = [DockerPlugin.requestPath, DockerPlugin.responsePath].contains(path) ? [] : nil
        case .body(let part):
            if (body?.count ?? 0) + part.readableBytes > DockerRequest.maxBytes { body = nil }
            body?.append(contentsOf: part.readableBytesView)
        case .end:
            Task { [plugin, path, body, channel = context.channel] in
                let answer = await plugin.answer(path, body: body)
                let headers: HTTPHeaders = [
                    "Content-Type": "application/json", "Content-Length": "\(answer.count)", "Connection": "close",
                ]
                let head = HTTPResponseHead(version: .http1_1, status: .ok, headers: headers)
                channel.write(HTTPServerResponsePart.head(head), promise: nil)
                channel.write(HTTPServerResponsePart.body(.byteBuffer(ByteBuffer(bytes: answer))), promise: nil)
                channel.writeAndFlush(HTTPServerResponsePart.end(nil)).whenComplete { _ in channel.close(promise: nil) }
            }
        }
    }
}

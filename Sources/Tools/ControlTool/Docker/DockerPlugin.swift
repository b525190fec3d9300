import Concurrency
import Containerd
import Glibc
import HTTPServing
import LinuxSystem
import NIOCore
import RegistryClient

/// An authorization plugin for dockerd, which is its only hook before a request. It holds `docker save` and `docker push`
/// until containerd has the layers, since Docker would otherwise write an archive without them and report success.
/// It also holds the response that gives an image a new name, under which BuildKit would not find those layers.
/// The end of a pull and the creation of a container wait for `SharedLayers`.
final class DockerPlugin: Sendable {
    /// Downloads the missing layers of the named images, and returns a message for each failure.
    typealias Complete = @Sendable ([String]) async throws -> [String]

    private struct Verdict: Encodable {
        enum CodingKeys: String, CodingKey { case isAllowed = "Allow", message = "Msg" }

        var isAllowed = false
        var message = ""
    }

    static let socket = "/run/docker/plugins/\(DaemonFile.name).sock"
    private static let requestPath = "/AuthZPlugin.AuthZReq"
    private static let responsePath = "/AuthZPlugin.AuthZRes"

    /// There is one connection for each request that Docker is authorizing.
    static var policy: ResponderPolicy {
        var policy = ResponderPolicy(
            maxConnections: 512, maxBodyBytes: DockerRequest.maxBytes, idle: .seconds(30), stall: .seconds(30))
        policy.oversizedBody = .discard
        policy.headers = [("Content-Type", "application/json")]
        // dockerd could otherwise send a call just as an idle connection is closed.
        policy.keepsAlive = false
        // The user's next attempt joins the download.
        policy.cancelsAbandonedRequests = false
        return policy
    }

    /// Limit of the delay of a container's start while chunkd is told of new images.
    private static let reportTimeout: Duration = .seconds(2)

    private let pulled: PulledImages
    private let shared: SharedLayers
    private let complete: Complete
    /// dockerd does not tell when a user interrupts a command, so the same command again joins its download.
    private let downloads = SingleFlight<[String], [String]>()

    private init(_ pulled: PulledImages, _ shared: SharedLayers, _ complete: @escaping Complete) {
        self.pulled = pulled
        self.shared = shared
        self.complete = complete
    }

    /// Serves until the process ends.
    static func serve(_ pulled: PulledImages, _ shared: SharedLayers, _ complete: @escaping Complete) async throws {
        for directory in ["/run/docker", "/run/docker/plugins"] where !Directory.exists(directory) {
            try Directory.create(directory, mode: 0o700)
        }
        if (try? StreamListener.connect(path: socket)) != nil { throw ToolError("conflict", "\(socket) is in use") }
        unlink(socket)
        let listener = try StreamListener.duplicate(try StreamListener.listen(path: socket))
        let plugin = DockerPlugin(pulled, shared, complete)
        let server = try await HTTPServer.start(socket: listener, group: EventLoops.control, policy: policy) { call in
            let body: [UInt8]? = call.isBodyDiscarded ? nil : call.body
            return ServerResponse(200, body: .bytes(await plugin.answer(call.target, body: body)))
        }
        try await server.channel.closeFuture.get()
    }

    /// `body` is nil if it exceeds the limit, which a request for layers never does.
    private func answer(_ path: String, body: [UInt8]?) async -> [UInt8] {
        if path == "/Plugin.Activate" { return Array(#"{"Implements":["authz"]}"#.utf8) }
        var verdict = Verdict(isAllowed: true)
        if path == Self.requestPath, let body { verdict = await self.verdict(on: DockerRequest(json: body)) }
        if path == Self.responsePath, let body, let request = DockerRequest(json: body) {
            // The name exists by now, and serves all but a build without the layers. So a failure denies nothing.
            _ = await download(request.newNames)
            // A pull's status has been sent, so only the creation of a container can be denied.
            if let name = request.pulledImage { _ = await shared.objection(to: name, afterPull: true) }
        }
        return (try? OCIJSON.encode(verdict)) ?? []
    }

    private func verdict(on request: DockerRequest?) async -> Verdict {
        // dockerd repeats a call that broke off, but without its body.
        guard let names = request?.imagesToRead else { return Verdict(message: "the plugin was restarted: try again") }
        if let name = request?.containerImage, let reason = await shared.objection(to: name, afterPull: false) {
            return Verdict(message: reason)
        }
        // After a failure, the next periodic report has the images, or logs the reason.
        if request?.startsContainer == true {
            try? await withTimeout(Self.reportTimeout) { [pulled] in try await pulled.reportNew() }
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

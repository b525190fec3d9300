import AgentTelemetry
import ChartPrograms
import Cluster
import Concurrency
import HTTPServing
import ImageState
import Images
import Mirror
import Settings
import Synchronization

/// The listener of a service for the node's own programs and pods: the Hub service, or the mirror service.
final class LocalServer: Sendable {
    private struct LocalPods: HTTPResponder {
        let clients: LocalClients
        let mirror: PodMirror

        func respond(to call: ServerRequest) async -> ServerResponse {
            await clients.admits(call.addresses) ? mirror.respond(to: call) : PodMirror.notLocal
        }
    }

    static let policy: ResponderPolicy = .downloads(maxBodyBytes: 64 << 10)

    let servedPort: ServedPort
    private let listen: @Sendable (_ onShortage: @escaping @Sendable () -> Void) async throws -> HTTPServer
    private let server: Mutex<HTTPServer?> = Mutex(nil)

    /// The services that the settings turn on.
    static func all(_ settings: AgentSettings, _ images: ImageService, _ mirror: PodMirror?) -> [LocalServer] {
        var servers: [LocalServer] = []
        if let address = settings.hub.listen {
            servers.append(LocalServer(.hub, address, policy, images.dependencies, HubResponder(images)))
        }
        if let address = settings.mirror.serviceListen, let mirror {
            let responder = LocalPods(clients: LocalClients(disk: mirror.disk, followsRoutes: true), mirror: mirror)
            servers.append(LocalServer(.mirrorService, address, .mirror, images.dependencies, responder))
        }
        return servers
    }

    private init(
        _ name: PortName, _ address: AgentSettings.ListenAddress, _ policy: ResponderPolicy, _ node: ImageDependencies,
        _ responder: any HTTPResponder
    ) {
        servedPort = ServedPort(name, address, node.metrics, node.logger)
        listen = { onShortage in
            try await HTTPServer.start(
                host: address.host, port: address.port, group: EventLoops.pods, policy: policy,
                onLoss: node.metrics.serving.losses(at: name), onShortage: onShortage, privileged: Self.privilegedBind,
                respond: PlainDownloads(of: responder, node.metrics).respond)
        }
    }

    /// In the chart's pod, the container `gate` or `relay` binds the ports that need privileges.
    private static var privilegedBind: Listener.PrivilegedBind? {
        guard let path = PodEnvironment().portsSocket else { return nil }
        return { address in try await OwnThread.run { try PortBinder.socket(boundTo: address, by: path) } }
    }

    func run(onShortage: @escaping @Sendable () -> Void) async {
        await servedPort.open { [self] in
            let server = try await listen(onShortage)
            self.server.withLock { $0 = server }
            return server.channel
        }
    }

    func stop() async {
        servedPort.close()
        await server.withLock { $0.take() }?.stop()
    }
}

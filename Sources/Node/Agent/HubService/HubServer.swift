import AgentTelemetry
import Cluster
import HTTPServing
import ImageState
import Images
import Logging
import Mirror
import Settings
import Synchronization

/// The listener of the Hub service.
final class HubServer: Sendable {
    static let policy: ResponderPolicy = .downloads(maxBodyBytes: 64 << 10)

    let servedPort: ServedPort
    private let address: AgentSettings.ListenAddress
    private let images: ImageService
    private let server: Mutex<HTTPServer?> = Mutex(nil)

    init(_ address: AgentSettings.ListenAddress, _ images: ImageService) {
        servedPort = ServedPort(.hub, address, images.dependencies.metrics, images.dependencies.logger)
        (self.address, self.images) = (address, images)
    }

    func run(onShortage: @escaping @Sendable () -> Void) async {
        await servedPort.open { [self] in
            let server = try await HTTPServer.start(
                host: address.host, port: address.port, group: EventLoops.mirror, policy: Self.policy,
                onLoss: images.dependencies.metrics.serving.losses(at: .hub), onShortage: onShortage,
                respond: PlainDownloads(of: HubResponder(images), images.dependencies.metrics).respond)
            self.server.withLock { $0 = server }
            return server.channel
        }
    }

    func stop() async {
        servedPort.close()
        await server.withLock { $0.take() }?.stop()
    }
}

import AgentTelemetry
import Cluster
import HTTPServing
import Images
import Logging
import Mirror
import Settings
import Synchronization

/// The listener of the Hub service.
final class HubServer: Sendable {
    let servedPort: ServedPort
    private let address: AgentSettings.ListenAddress
    private let images: ImageService
    private let server: Mutex<HTTPServer?> = Mutex(nil)

    init(_ address: AgentSettings.ListenAddress, _ images: ImageService) {
        servedPort = ServedPort(.hub, address, images.parts.metrics, images.parts.logger)
        (self.address, self.images) = (address, images)
    }

    func run(onShortage: @escaping @Sendable () -> Void) async {
        var limits = MirrorServerLimits()
        limits.body = 64 << 10
        await servedPort.open { [self, limits] in
            let server: HTTPServer = try await MirrorServer.start(
                host: address.host, port: address.port, group: EventLoops.mirror, responder: HubResponder(images),
                limits: limits, headers: [], onLoss: images.parts.metrics.serving.losses(at: .hub),
                onShortage: onShortage)
            self.server.withLock { $0 = server }
            return server.channel
        }
    }

    func stop() async {
        servedPort.close()
        await server.withLock { $0.take() }?.stop()
    }
}
